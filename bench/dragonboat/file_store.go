package main

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"syscall"

	sm "github.com/lni/dragonboat/v3/statemachine"
)

// The first page of the file holds the index of the last Sync. The values follow it.
const headerBytes = 4096

// fileStore is the state machine of `bench node --on-disk`: an array of equally long values in one
// file.
//
// Dragonboat asks for the index to be stored atomically with the changes, and for a crash to lose
// only the latest entries. Here a crash can leave any values ahead of the stored index, but none
// behind it. An entry only overwrites one value, so replay from that index yields the same state.
// Only a Lookup during the replay could observe the difference, and this store serves none.
type fileStore struct {
	path    string
	file    *os.File
	applied uint64
}

func newFileStore(dir string) sm.CreateOnDiskStateMachineFunc {
	return func(group uint64, _ uint64) sm.IOnDiskStateMachine {
		return &fileStore{path: filepath.Join(dir, fmt.Sprint("values-", group))}
	}
}

func (s *fileStore) Open(<-chan struct{}) (uint64, error) {
	dir, err := os.Open(filepath.Dir(s.path))
	if err != nil {
		return 0, err
	}
	defer dir.Close()
	if s.file, err = os.OpenFile(s.path, os.O_RDWR|os.O_CREATE, 0o666); err != nil {
		return 0, err
	}
	if err := binary.Read(s.file, binary.LittleEndian, &s.applied); err != nil && err != io.EOF {
		return 0, err
	}
	return s.applied, dir.Sync()
}

func (s *fileStore) Update(entries []sm.Entry) ([]sm.Entry, error) {
	for _, entry := range entries {
		index, value := int64(binary.LittleEndian.Uint64(entry.Cmd)), entry.Cmd[indexBytes:]
		if _, err := s.file.WriteAt(value, headerBytes+index*int64(len(value))); err != nil {
			return nil, err
		}
		s.applied = entry.Index
	}
	return entries, nil
}

func (s *fileStore) Lookup(any) (any, error) {
	return nil, errors.New("the benchmark does not read")
}

func (s *fileStore) Sync() error {
	// The index must not reach the disk before the values.
	if err := s.syncData(); err != nil {
		return err
	}
	if err := s.writeIndex(s.file); err != nil {
		return err
	}
	return s.syncData()
}

// syncData matches Rust's sync_data. File.Sync would also flush the timestamps.
func (s *fileStore) syncData() error {
	return syscall.Fdatasync(int(s.file.Fd()))
}

func (s *fileStore) writeIndex(file *os.File) error {
	_, err := file.WriteAt(binary.LittleEndian.AppendUint64(nil, s.applied), 0)
	return err
}

// PrepareSnapshot pins the state in an unlinked copy of the file. Dragonboat calls it only to
// stream or export a snapshot. The periodic snapshots that compact the log call only Sync.
func (s *fileStore) PrepareSnapshot() (any, error) {
	source, err := os.Open(s.path)
	if err != nil {
		return nil, err
	}
	defer source.Close()
	pinned, err := os.CreateTemp(filepath.Dir(s.path), "snapshot-")
	if err != nil {
		return nil, err
	}
	_, err = io.Copy(pinned, source)
	if err := errors.Join(err, s.writeIndex(pinned), os.Remove(pinned.Name())); err != nil {
		return nil, errors.Join(err, pinned.Close())
	}
	return pinned, nil
}

func (s *fileStore) SaveSnapshot(state any, w io.Writer, _ <-chan struct{}) error {
	pinned := state.(*os.File)
	defer pinned.Close()
	_, err := io.Copy(w, io.NewSectionReader(pinned, 0, math.MaxInt64))
	return err
}

// RecoverFromSnapshot overwrites the values in place, because the array never shrinks. The stored
// index changes only with the next Sync, so dragonboat repeats an interrupted recovery.
func (s *fileStore) RecoverFromSnapshot(r io.Reader, _ <-chan struct{}) error {
	if err := binary.Read(r, binary.LittleEndian, &s.applied); err != nil {
		return err
	}
	_, err := io.Copy(io.NewOffsetWriter(s.file, int64(binary.Size(s.applied))), r)
	return err
}

func (s *fileStore) Close() error {
	return s.file.Close()
}
