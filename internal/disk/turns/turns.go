// Package turns makes background work take turns with the clients of a disk (rule N4).
//
// A client waits for the bytes that a job has queued on the disk. While clients use a slow disk, its jobs therefore make
// one small request at a time, in the order of their arrival, and rest after each. Otherwise they run at full speed.
package turns

import (
	"context"
	"io/fs"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
)

const (
	// Piece is the most that a job transfers in one turn.
	Piece = 256 << 10
	// inUseFor is how long after a client's request the jobs take turns.
	inUseFor = 5 * time.Second
	// A rest is restFactor times as long as the request, and at most maxRest.
	restFactor, maxRest = 2, 25 * time.Millisecond
	// minRest is the shortest rest that is worth a timer. Shorter ones add up.
	minRest = 500 * time.Microsecond
	// maxLatency is the part of a disk's latency that counts as work. A distant disk is idle during the remainder.
	maxLatency = 2 * time.Millisecond
	// maxWait is how long a job waits for its turn, because another one may hang in its own.
	maxWait = time.Second
)

// Disks has a [Disk] for each file system that its users' files are on. The zero value is ready to use.
type Disks struct {
	// OnTurn, which may be nil, is called before each turn.
	OnTurn func()
	// Latency, which only tests set, replaces the samples of [Disk.Sample].
	Latency time.Duration

	byDevice sync.Map
}

// Of returns the disk of a file, or nil if s is nil or the file could not be examined.
func (s *Disks) Of(info fs.FileInfo, err error) *Disk {
	if s == nil || err != nil {
		return nil
	}
	d, _ := s.byDevice.LoadOrStore(deviceOf(info), &Disk{created: time.Now(), set: s, slot: make(chan struct{}, 1)})
	return d.(*Disk)
}

// Disk is what the jobs on one disk share. It is safe for concurrent use. A nil Disk never makes a job wait.
type Disk struct {
	set        *Disks
	created    time.Time
	inUseUntil atomic.Int64 // since created
	heldSince  atomic.Int64 // of slot; since created
	speed      speed

	slot   chan struct{} // a mutex that is held for a turn, and for the rest before it
	resume time.Time     // the end of that rest; guarded by slot
}

// NoteClient records that a client has used the disk.
func (d *Disk) NoteClient() {
	if d != nil {
		d.inUseUntil.Store(int64(time.Since(d.created) + inUseFor))
	}
}

// Paces reports whether the caller must take turns now.
func (d *Disk) Paces(ctx context.Context) bool {
	isInUse := d != nil && int64(time.Since(d.created)) < d.inUseUntil.Load()
	return isInUse && loadhint.JobOf(ctx).TakesTurns() && !d.speed.isFast()
}

// Do returns the result of request, which it calls in a turn if the caller must take turns. request transfers at most
// a [Piece]. If it has a timeout, that must start inside request, or a rest would count as a hung disk.
func (d *Disk) Do(ctx context.Context, request func() error) error {
	if !d.Paces(ctx) || !d.acquire(ctx) {
		return request()
	}
	defer d.release()
	if d.set.OnTurn != nil {
		d.set.OnTurn()
	}
	d.rest(ctx)
	began := time.Now()
	defer func() { d.charge(time.Since(began)) }()
	return request()
}

// acquire waits for the slot, and reports whether it has got it.
func (d *Disk) acquire(ctx context.Context) bool {
	select {
	case d.slot <- struct{}{}:
	default:
		held := time.Since(d.created) - time.Duration(d.heldSince.Load())
		limit := time.NewTimer(maxWait - held)
		defer limit.Stop()
		select {
		case d.slot <- struct{}{}:
		case <-limit.C:
			return false
		case <-ctx.Done():
			return false
		}
	}
	d.heldSince.Store(int64(time.Since(d.created)))
	return true
}

func (d *Disk) release() { <-d.slot }

func (d *Disk) rest(ctx context.Context) {
	if left := time.Until(d.resume); left >= minRest {
		_ = backoff.Sleep(ctx, left) // the caller checks ctx
	}
}

// charge sets the rest after a request that has just ended.
func (d *Disk) charge(took time.Duration) {
	now := time.Now()
	owed := max(0, d.resume.Sub(now.Add(-took))) // too little for a timer
	idle := max(0, min(d.speed.latency(), took)-maxLatency)
	d.resume = now.Add(min(owed+restFactor*(took-idle), maxRest))
}

// loopSlice is how long a [Loop] works between two rests.
const loopSlice = 2 * time.Millisecond

// Loop paces a job that makes many small requests, such as one for each blob file. It holds no turn while it works,
// so it may wait for a lock between two steps. A nil Loop never rests.
type Loop struct {
	disk  *Disk
	began time.Time
}

// NewLoop returns a loop whose work begins now.
func (d *Disk) NewLoop() *Loop { return &Loop{d, time.Now()} }

// Step is called between two requests. It rests if the caller must take turns, and has worked long enough.
func (l *Loop) Step(ctx context.Context) {
	if l == nil || time.Since(l.began) < loopSlice {
		return
	}
	if d, worked := l.disk, time.Since(l.began); d.Paces(ctx) && d.acquire(ctx) {
		d.charge(worked)
		d.rest(ctx)
		d.release()
	}
	l.began = time.Now()
}
