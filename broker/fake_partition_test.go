package broker

import (
	"context"
	"errors"
	"sync"
	"testing"

	"kagami/messages"
	"kagami/messages/batch"
	"kagami/persistence"
)

// fakePartition implements Partition over a real log, with state and errors that tests control.
type fakePartition struct {
	groups    []int // the number of appends in each call of AppendClient
	log       persistence.Log
	mu        sync.Mutex
	state     persistence.ReplicaState
	watchers  map[int]func()
	seq       int
	appendErr error       // if set, appends fail with it
	onAppend  func()      // if set, runs at the start of each append, with mu held
	readable  func() bool // if set, decides whether the partition can be read as a follower
}

func newFakePartition(log persistence.Log) *fakePartition {
	return &fakePartition{
		log: log, state: persistence.ReplicaState{Mode: messages.ModeWritable}, watchers: map[int]func(){},
	}
}

func (p *fakePartition) Log() persistence.Log { return p.log }

func (p *fakePartition) State() persistence.ReplicaState {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.state
}

func (p *fakePartition) AppendClient(_ context.Context, appends ...*persistence.ClientAppend) {
	p.mu.Lock()
	p.groups = append(p.groups, len(appends))
	p.mu.Unlock()
	for _, a := range appends {
		info, err := p.appendOne(a.Batches, a)
		a.FirstOffset = info.FirstOffset
		a.Err = err
	}
}

func (p *fakePartition) appendOne(b []byte, opts *persistence.ClientAppend) (persistence.AppendInfo, error) {
	p.mu.Lock()
	if p.onAppend != nil {
		p.onAppend()
	}
	if err := p.appendErr; err != nil {
		p.mu.Unlock()
		return persistence.AppendInfo{}, err
	}
	if p.state.ReadOnly {
		p.mu.Unlock()
		return persistence.AppendInfo{}, messages.ErrReadOnlyTopic
	}
	h, err := batch.ParseHeader(b)
	if err == nil {
		err = p.log.CheckProducer(h)
	}
	var info persistence.AppendInfo
	if err == nil {
		if opts.LogAppendTime {
			batch.SetLogAppendTime(b, opts.NowMillis)
		}
		batch.SetOffsetAndEpoch(b, p.log.End(), p.state.LeaderEpoch)
		info, err = p.log.Append(b, persistence.AppendOptions{})
	}
	p.state.End, p.state.HighWatermark = p.log.End(), p.log.End()
	p.mu.Unlock()
	p.notify()
	return info, err
}

// appendMirrored appends batches with their original offsets and epochs.
func (p *fakePartition) appendMirrored(tb testing.TB, batches ...[]byte) {
	tb.Helper()
	for _, b := range batches {
		if _, err := p.log.Append(b, persistence.AppendOptions{}); err != nil {
			tb.Fatal(err)
		}
	}
	p.updateState(func(s *persistence.ReplicaState) { s.End, s.HighWatermark = p.log.End(), p.log.End() })
}

func (p *fakePartition) updateState(f func(*persistence.ReplicaState)) {
	p.mu.Lock()
	f(&p.state)
	p.mu.Unlock()
	p.notify()
}

func (p *fakePartition) notify() {
	p.mu.Lock()
	var fs []func()
	for _, f := range p.watchers {
		fs = append(fs, f)
	}
	p.mu.Unlock()
	for _, f := range fs {
		f()
	}
}

func (p *fakePartition) DeleteRecords(_ context.Context, offset int64, _ string, _ messages.Requester) error {
	if err := p.log.RaiseLogStart(offset); err != nil {
		return err
	}
	p.updateState(func(s *persistence.ReplicaState) { s.LogStart = offset })
	return nil
}

func (p *fakePartition) Watch(f func()) (cancel func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.seq++
	id := p.seq
	p.watchers[id] = f
	return func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.watchers, id)
	}
}

func (p *fakePartition) watcherCount() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.watchers)
}

var errFake = errors.New("fake error")
