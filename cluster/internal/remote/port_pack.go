package remote

import (
	"context"
	"fmt"

	"github.com/zeoraid/raidstorage"
)

// packed are the arguments of a pack. The garbage comes as a list.
type packed struct {
	Through     raidstorage.TID
	GC, Decided bool
}

// packOptions returns the options of a call.
func (a asked) packOptions() (raidstorage.PackOptions, error) {
	var p packed
	err := a.read(&p)
	return raidstorage.PackOptions{Through: p.Through, GC: p.GC, Decided: p.Decided, Garbage: a.list(0)}, err
}

// pack makes a call that belongs to a pack.
func (c *caller) pack(a asked) (with any, lists [][]raidstorage.OID, err error) {
	switch a.Say {
	case sayRelinked, sayCatchUp, saySwitch, sayEnd:
		if c.staged == nil {
			return nil, nil, &raidstorage.InvalidError{Op: a.Say, Reason: "no pack was staged on this connection"}
		}
		return c.goOn(a)
	case sayPack, sayFind, sayKept, sayEstimate, sayStage:
	default:
		return nil, nil, fmt.Errorf("unknown call %q: the hosts have different versions", a.Say)
	}
	opts, err := a.packOptions()
	if err != nil {
		return nil, nil, err
	}
	lists = make([][]raidstorage.OID, 2)
	switch a.Say {
	case sayPack:
		return nil, nil, c.v.Pack(a.ctx, opts)
	case sayFind:
		lists[0], err = c.v.FindGarbage(a.ctx, opts.Through, c.decide)
	case sayKept:
		lists[0], lists[1], err = c.v.FindKept(a.ctx, opts.Through, c.decide)
	case sayEstimate:
		with, err = c.v.EstimatePack(a.ctx, opts)
	case sayStage:
		if c.staged != nil {
			return nil, nil, &raidstorage.InvalidError{Op: a.Say, Reason: "a pack is already staged on this connection"}
		}
		var staged raidstorage.StagedPack
		if staged, err = c.v.StagePack(a.ctx, opts); err == nil {
			c.staged = staged
		}
	}
	return with, lists, err
}

// goOn makes the next step of a pack that was made ready.
func (c *caller) goOn(a asked) (with any, lists [][]raidstorage.OID, err error) {
	switch a.Say {
	case sayRelinked:
		var after raidstorage.TID
		var linked []raidstorage.OID
		if err = a.read(&after); err == nil {
			linked, err = c.staged.Relinked(a.ctx, after, c.decide)
		}
		return nil, [][]raidstorage.OID{linked}, err
	case sayCatchUp:
		err = c.staged.CatchUp(a.ctx)
	case saySwitch:
		err = c.staged.Switch(a.ctx)
	case sayEnd:
		err = c.staged.End(context.WithoutCancel(a.ctx))
	}
	return nil, nil, err
}
