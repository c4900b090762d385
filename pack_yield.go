package raidstorage

import (
	"context"
	"errors"

	"github.com/zeoraid/raidstorage/internal/disk/olddata"
)

// A pack yields to a recovery whose target has been opened, because redundancy matters more than
// disk space (rule V6). The two still never overlap: the pack stops, the recovery runs, and the pack
// starts over.
//
//	before the cut  Nothing has changed, and the prepared state is discarded.
//	from the cut    The pack does not yield until all backends are packed.
//	comparison      It yields if all backends are native, and so have removed the same set. The
//	                record is then as after a crash: unfinished, with all backends marked unpacked.

// runYielding runs the pack until it ends without having yielded.
func (p *packRun) runYielding(ctx context.Context) error {
	for {
		err := p.run(ctx)
		if err == nil || p.yielded == nil || ctx.Err() != nil {
			return err
		}
		p.m.cfg.Logger.Info("pack interrupted by a resync", "tid", p.through, "by", p.yielded.Holder)
		if p.cut == 0 && p.opts.NoWait {
			return p.yielded
		}
		ctx = olddata.Repeating(ctx, p.cut != 0)
		p = &packRun{m: p.m, opts: p.opts, limited: p.limited, failed: make(map[*session]error)}
		p.opts.NoWait = false // undo is refused until a pack that has made its cut is completed
	}
}

// compareYielding compares the backends. If a recovery interrupts it before it has found a
// difference, it sets p.yielded.
func (p *packRun) compareYielding(ctx context.Context) *packComparison {
	if p.natives && !p.mixed {
		p.m.exclusion.UnpinPack()
	}
	c := p.compare(ctx)
	if yielded := p.m.exclusion.PinPack(); yielded != nil && errors.Is(c.err, context.Canceled) {
		if c.err = yielded; len(c.lacks)+len(c.keeps) == 0 {
			p.yielded = yielded
		}
	}
	return c
}
