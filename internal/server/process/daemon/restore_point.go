package daemon

// With several mirrors, restore-if-missing ends at each site's last consistent point (rule O12). The point
// depends only on the archives, whose logs do not change until all mirrors have started. Any host
// therefore finds it again after an interruption.

import (
	"context"
	"errors"
	"slices"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/inspect/sites"
	"github.com/zeoraid/raidstorage/internal/server/restoring/consistent"
	"github.com/zeoraid/raidstorage/internal/server/restoring/examine"
	"github.com/zeoraid/raidstorage/storage"
)

// siteIn returns those of the mirrors that are in the site of inv.
func (inv *inventory) siteIn(mirrors []*inventory) []*inventory {
	declared := inv.env.cfg.SiteMap()
	return slices.DeleteFunc(slices.Clone(mirrors), func(other *inventory) bool { return !declared.Together(inv.name, other.name) })
}

// joinsServedSite reports whether the site of inv has a mirror that is being served, as when a reload adds inv.
func (inv *inventory) joinsServedSite() bool {
	declared := inv.env.cfg.SiteMap()
	return slices.ContainsFunc(inv.env.served, func(name string) bool { return declared.Together(inv.name, name) })
}

// archivedPoint returns the last consistent point of a site's archives that have restore-if-missing.
func archivedPoint(ctx context.Context, mirrors []*inventory) (consistent.Result, error) {
	var all []consistent.Mirror
	for _, inv := range mirrors {
		b := inv.restoringBackup()
		if b == nil {
			continue
		}
		a, err := examine.BackupLocation(*b).OpenArchive(ctx)
		if err != nil {
			return consistent.Result{}, err
		}
		if p, err := a.Resolve(ctx, archive.Target{}); err == nil {
			all = append(all, consistent.Mirror{
				Name:     inv.name,
				Archives: []*archive.Archive{a},
				Limit:    p.TID,
				Resolve:  inv.env.cfg.SiteMap().Resolve,
			})
		} else if !errors.Is(err, archive.ErrOutOfRange) {
			return consistent.Result{}, err
		}
	}
	return consistent.Find(ctx, all)
}

// restoredToPoint reports whether a log that ends at last is behind its archive only because an
// interrupted start has restored it to the consistent point.
func (inv *inventory) restoredToPoint(ctx context.Context, mirrors []*inventory, last storage.TID) bool {
	if mirrors = inv.siteIn(mirrors); len(mirrors) < 2 || !inv.mayRestore() {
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
		found, err := archivedPoint(ctx, mirrors)
		return found.Ends[inv.name] == last, err
	})
	return err == nil && restored
}

const mayBeInconsistent = "the restored databases may be inconsistent"

// choosePoints calls choosePoint for each site that has lost a mirror.
func choosePoints(ctx context.Context, mirrors []*inventory, lost []*restorer) error {
	if len(lost) == 0 {
		return nil
	}
	names := slices.Clone(lost[0].env.served)
	for _, inv := range mirrors {
		names = append(names, inv.name)
	}
	declared := lost[0].env.cfg.SiteMap()
	if warning := declared.SplitWarning(names); warning != "" {
		lost[0].logger.Warn(mayBeInconsistent, "reason", warning)
	}
	for _, site := range declared.Groups(names) {
		own := slices.DeleteFunc(slices.Clone(lost), func(r *restorer) bool { return !slices.Contains(site, r.name) })
		if len(site) < 2 || len(own) == 0 {
			continue
		}
		if err := choosePoint(ctx, own[0].siteIn(mirrors), own); err != nil {
			return err
		}
	}
	return nil
}

// choosePoint sets the ends of a site's restores, and logs what they omit. If a mirror has survived with
// another state, going back would not fit it either, so the others keep all that is archived.
func choosePoint(ctx context.Context, mirrors []*inventory, lost []*restorer) error {
	const survived = "another mirror has kept its data: a transaction that wrote to several databases may be kept in only some of them"
	found := consistent.Result{Warning: survived}
	hasRecord := slices.ContainsFunc(mirrors, func(inv *inventory) bool { return inv.record != nil })
	if !hasRecord && !lost[0].joinsServedSite() {
		var err error
		if found, err = archivedPoint(ctx, mirrors); err != nil {
			return lost[0].explain(err)
		}
	}
	for _, inv := range mirrors {
		if kept := inv.newest((*replica).hasData); kept != nil && kept.last != found.Ends[inv.name] {
			found.Warning = survived
		}
	}
	if found.MayDangle && found.Warning == "" {
		lost[0].logger.Warn(mayBeInconsistent, "reason", "a restored commit may refer to an object that another backup lacks",
			"hint", `run "zeoraid verify" for each mirror; `+sites.DeclareHint)
	}
	for _, r := range lost {
		if found.Warning != "" {
			r.logger.Warn(mayBeInconsistent, "reason", found.Warning)
		} else if err := r.endAt(ctx, found.Ends[r.name]); err != nil {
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
		omitted++
		if err != nil {
			return err
		}
	}
	r.end = end
	r.logger.Warn("omitting archived transactions to keep the databases consistent", "transactions", omitted,
		"after", when(end), "through", when(p.TID), "run", p.Run)
	return nil
}
