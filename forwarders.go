package raidstorage

import (
	"time"

	"github.com/zeoraid/raidstorage/internal/mirror/allocate"
	"github.com/zeoraid/raidstorage/internal/mirror/throttle"
)

// FORWARDER: everything in this file.

type commitThrottle struct{ *throttle.Throttle }

func (th commitThrottle) copies(name string, left, before int64) { th.Copies(name, left, before) }
func (th commitThrottle) copied(name string, bytes int64)        { th.Copied(name, bytes) }
func (th commitThrottle) stops(name string)                      { th.Stops(name) }
func (th commitThrottle) settle(t *mirrorTxn, committed bool)    { th.Settle(&t.ticket, committed) }

const (
	tidStep  = allocate.TIDStep
	tidGap   = allocate.TIDGap
	termBits = allocate.TermBits
)

func clockTID(clock time.Time) TID { return allocate.ClockTID(clock) }

type tidSource struct {
	*allocate.TIDs
	term            Termed
	reserved, start TID
	last            lastTID
}

type lastTID struct{ t *allocate.TIDs }

func (l lastTID) Load() TID { tid, _ := l.t.Last(); return tid }

func (t *tidSource) resume(mark TID, unused Tail) {
	t.Resume(mark, allocate.Range(unused))
	t.reserved, t.start = t.Inherited(), t.last.Load()
}
func (t *tidSource) unused() Tail { return Tail(t.Unused()) }

type oidSource struct {
	*allocate.OIDs
	termed bool
	floor  oidFloor
}

type oidFloor struct{ o *allocate.OIDs }

func (f oidFloor) Load() OID { return f.o.Floor() }

func (o *oidSource) raise(oid OID) { o.Raise(oid) }
func (o *oidSource) prepare()      { o.Prepare() }
