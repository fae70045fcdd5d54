package main

import (
	"encoding/binary"
	"encoding/gob"
	"errors"
	"io"

	sm "github.com/lni/dragonboat/v3/statemachine"
)

const (
	// A command is an index of this many bytes, followed by the value.
	indexBytes = 16
	pageValues = 32
)

// store is the state machine of `bench node`: an array of equally long values, in pages.
type store struct {
	pages [][]byte
}

func newStore(_ uint64, _ uint64) sm.IStateMachine {
	return &store{}
}

func (s *store) Update(command []byte) (sm.Result, error) {
	index, value := int(binary.LittleEndian.Uint64(command)), command[indexBytes:]
	page, start := index/pageValues, index%pageValues*len(value)
	for len(s.pages) <= page {
		s.pages = append(s.pages, nil)
	}
	if missing := start + len(value) - len(s.pages[page]); missing > 0 {
		s.pages[page] = append(s.pages[page], make([]byte, missing)...)
	}
	copy(s.pages[page][start:], value)
	return sm.Result{}, nil
}

func (s *store) Lookup(any) (any, error) {
	return nil, errors.New("the benchmark does not read")
}

func (s *store) SaveSnapshot(w io.Writer, _ sm.ISnapshotFileCollection, _ <-chan struct{}) error {
	return gob.NewEncoder(w).Encode(s.pages)
}

func (s *store) RecoverFromSnapshot(r io.Reader, _ []sm.SnapshotFile, _ <-chan struct{}) error {
	return gob.NewDecoder(r).Decode(&s.pages)
}

func (s *store) Close() error {
	return nil
}
