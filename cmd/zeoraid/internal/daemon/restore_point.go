package daemon

// With several mirrors, restore-if-missing ends at their last consistent point (rule O12). The point
// depends only on the archives, whose logs do not change until all mirrors have started. Any host
// therefore finds it again after an interruption.

import (
	"context"
	"errors"
	"slices"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/cmd/zeoraid/internal/examine"
	"github.com/zeoraid/raidstorage/internal/mirror/consistent"
	"github.com/zeoraid/raidstorage/internal/mirror/points"
	"github.com/zeoraid/raidstorage/storage"
)

// archivedPoint returns the last consistent point of the archives that have restore-if-missing.
func archivedPoint(ctx context.Context, mirrors []*inventory) (ends points.Point, warning string, err error) {
	var all []consistent.Mirror
	for _, inv := range mirrors {
		b := inv.restoringBackup()
		if b == nil {
			continue
		}
		a, err := examine.BackupLocation(*b).OpenArchive(ctx)
		if err != nil {
			return nil, "", err
		}
		if p, err := a.Resolve(ctx, archive.Target{}); err == nil {
			all = append(all, consistent.Mirror{Name: inv.name, Archives: []*archive.Archive{a}, Limit: p.TID})
		} else if !errors.Is(err, archive.ErrOutOfRange) {
			return nil, "", err
		}
	}
	return consistent.Find(ctx, all)
}

// restoredToPoint reports whether a log that ends at last is behind its archive only because an
// interrupted start has restored it to the consistent point.
func (inv *inventory) restoredToPoint(ctx context.Context, mirrors []*inventory, last storage.TID) bool {
	if len(mirrors) < 2 || !inv.mayRestore() {
		return false
	}
	restored, err := examine.Ask(ctx, func(ctx context.Context) (bool, error) {
		a, err := examine.BackupLocation(*inv.restoringBackup()).OpenArchive(ctx)
		if err != nil {
			return false, err
		}
		if owner, err := a.Ownership(ctx); err != nil || !owner.Adopted {
			return false, err
		}
		ends, _, err := archivedPoint(ctx, mirrors)
		return ends[inv.name] == last, err
	})
	return err == nil && restored
}

// choosePoint sets the ends of the restores, and logs what they omit. If a mirror has survived with
// another state, going back would not fit it either, so the others keep all that is archived.
func choosePoint(ctx context.Context, mirrors []*inventory, lost []*restorer) error {
	if len(mirrors) < 2 || len(lost) == 0 {
		return nil
	}
	const survived = "another mirror has kept its data: a transaction that wrote to several databases may be kept in only some of them"
	ends, warning := points.Point(nil), survived
	if !slices.ContainsFunc(mirrors, func(inv *inventory) bool { return inv.record != nil }) {
		var err error
		if ends, warning, err = archivedPoint(ctx, mirrors); err != nil {
			return lost[0].explain(err)
		}
	}
	for _, inv := range mirrors {
		if kept := inv.newest((*replica).hasData); kept != nil && kept.last != ends[inv.name] {
			warning = survived
		}
	}
	for _, r := range lost {
		if warning != "" {
			r.logger.Warn("the restored databases may be inconsistent", "reason", warning)
		} else if err := r.endAt(ctx, ends[r.name]); err != nil {
			return r.explain(err)
		}
	}
	return nil
}

// endAt limits the restore to end, if the archive has later transactions.
func (r *restorer) endAt(ctx context.Context, end storage.TID) error {
	p, err := r.archive.Resolve(ctx, archive.Target{})
	if err != nil || p.TID == end {
		return err
	}
	omitted := 0
	for _, err := range p.Metadata(ctx, end+1, p.TID) {
		if omitted++; err != nil {
			return err
		}
	}
	r.end = end
	r.logger.Warn("omitting archived transactions to keep the databases consistent", "transactions", omitted,
		"after", when(end), "through", when(p.TID), "run", p.Run)
	return nil
}
