package main

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lni/dragonboat/v3/client"
)

const writeTimeout = 10 * time.Second

// job is a closed-loop load. Key k is value k / groups of group k % groups + 1.
type job struct {
	Keys       []uint64 `json:"keys"`
	Repeats    bool     `json:"repeats"`
	ValueBytes int      `json:"value_bytes"`
	InFlight   int      `json:"in_flight"`
}

// progress holds the outcomes since the previous report.
type progress struct {
	// Latencies in nanoseconds, each with its count.
	Latencies [][2]uint64 `json:"latencies"`
	Error     *string     `json:"error"`
	IsDone    bool        `json:"is_done"`
}

type target struct {
	session *client.Session
	index   uint64
}

// writer writes the keys of the groups that its node leads.
type writer struct {
	node      *node
	job       job
	targets   []target
	sent      atomic.Int64
	running   atomic.Int64
	isStopped atomic.Bool

	mutex     sync.Mutex
	latencies []time.Duration
	err       error
}

func startWriter(n *node, j job) *writer {
	sessions := make([]*client.Session, n.groups)
	for place := range sessions {
		if group := uint64(place + 1); n.leader(group) == n.id {
			sessions[place] = n.host.GetNoOPSession(group)
		}
	}
	w := &writer{node: n, job: j}
	for _, key := range j.Keys {
		if session := sessions[key%n.groups]; session != nil {
			w.targets = append(w.targets, target{session, key / n.groups})
		}
	}
	w.running.Store(int64(j.InFlight))
	for range j.InFlight {
		go w.loop()
	}
	return w
}

// loop keeps one write in flight.
func (w *writer) loop() {
	defer w.running.Add(-1)
	command := bytes.Repeat([]byte{'x'}, indexBytes+w.job.ValueBytes)
	for started := time.Now(); !w.isStopped.Load() && len(w.targets) > 0; {
		at := int(w.sent.Add(1) - 1)
		if at >= len(w.targets) && !w.job.Repeats {
			return
		}
		next := w.targets[at%len(w.targets)]
		binary.LittleEndian.PutUint64(command, next.index)
		err := w.write(next.session, command)
		now := time.Now()
		w.record(now.Sub(started), err)
		started = now
	}
}

func (w *writer) write(session *client.Session, command []byte) error {
	request, err := w.node.host.Propose(session, command, writeTimeout)
	if err != nil {
		return err
	}
	defer request.Release()
	if result := <-request.AppliedC(); !result.Completed() {
		return fmt.Errorf("write to group %d failed: %+v", session.ClusterID, result)
	}
	return nil
}

func (w *writer) record(latency time.Duration, err error) {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	if err == nil {
		w.latencies = append(w.latencies, latency)
	} else if w.err == nil {
		w.err = err
		w.stop()
	}
}

func (w *writer) stop() {
	w.isStopped.Store(true)
}

func (w *writer) takeProgress() progress {
	isDone := w.running.Load() == 0
	w.mutex.Lock()
	latencies, err := w.latencies, w.err
	w.latencies = nil
	w.mutex.Unlock()
	report := progress{Latencies: make([][2]uint64, len(latencies)), IsDone: isDone}
	for place, latency := range latencies {
		report.Latencies[place] = [2]uint64{uint64(latency), 1}
	}
	if err != nil {
		message := err.Error()
		report.Error = &message
	}
	return report
}
