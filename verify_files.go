package raidstorage

import (
	"context"
	"errors"
	"slices"

	"github.com/zeoraid/raidstorage/internal/mirror/guard"
	"github.com/zeoraid/raidstorage/internal/mirror/heal"
)

// checkFiles verifies the auxiliary files of the named backends and of the state directory (rule Q14). The faults
// are reported as those of reads are. No error here fails a backend: its health check judges the disk.
func (m *Mirror) checkFiles(ctx context.Context, compared []string) {
	ctx = heal.Direct(ctx)
	warn := func(err error, attrs ...any) {
		if err != nil && ctx.Err() == nil && !errors.Is(err, errors.ErrUnsupported) {
			m.cfg.Logger.Warn("cannot verify auxiliary files", append(attrs, "err", err)...)
		}
	}
	for _, s := range m.view.Load().sessions {
		if slices.Contains(compared, s.Name()) {
			warn(s.replica.For(guard.Maintain).CheckFiles(ctx), "backend", s.Name())
		}
	}
	if r, ok := m.ledger.register.(*FileRegister); ok {
		warn(r.checkFiles(ctx, m.tunables().Timeouts.Register, func(f heal.Fault) { m.reportFault("", f) }), "directory", r.dir)
	}
}
