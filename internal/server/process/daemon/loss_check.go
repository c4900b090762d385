package daemon

// The loss check precedes every first start, forced start and forced takeover. It compares the log that
// each mirror would serve with its other backends and its archives, and refuses what is almost certainly
// a slip (rules O5 and O6). It covers all mirrors before any is opened, so a refusal changes nothing.

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/server/restoring/examine"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/storage"
)

// lossCheck is one run of the check.
type lossCheck struct {
	startEnv
	all []*inventory
	// unqualified lists the names in -force that name no mirror.
	unqualified []string
}

// prepareStart runs the loss check, and then restores the mirrors that restore-if-missing covers.
func (d *daemon) prepareStart(ctx context.Context, env startEnv) error {
	all, err := d.takeInventory(env)
	if err != nil {
		return err
	}
	if err := d.checkLoss(ctx, env, all); err != nil {
		return err
	}
	return restoreMissing(ctx, all)
}

// checkLoss returns a [*cluster.LossError] if the start must be refused. It closes the inventories.
func (d *daemon) checkLoss(ctx context.Context, env startEnv, all []*inventory) error {
	defer closeInventories(all)
	c := &lossCheck{startEnv: env, all: all, unqualified: d.UnqualifiedForce}
	if !slices.ContainsFunc(all, (*inventory).choosesLog) {
		return nil
	}
	contact := archiveContactTimeout
	if c.isForced() {
		contact = forcedArchiveContactTimeout
	}
	var group sync.WaitGroup
	for _, inv := range all {
		group.Go(func() { inv.openArchives(ctx, contact) })
	}
	group.Wait()
	if !c.isForced() && !c.refounded && !slices.ContainsFunc(all, func(inv *inventory) bool { return len(inv.archives) > 0 }) {
		return ctx.Err() // a new site, or a migration: do not open its files twice
	}
	if err := examineInventories(ctx, all); err != nil {
		return err
	}
	for _, inv := range all {
		if inv.choosesLog() {
			if err := c.checkMirror(ctx, inv); err != nil {
				return &running.StorageError{Name: inv.name, Err: err}
			}
		}
	}
	return c.checkAnyData()
}

func examineInventories(ctx context.Context, all []*inventory) error {
	errs := make([]error, len(all))
	var group sync.WaitGroup
	for i, inv := range all {
		group.Go(func() { errs[i] = inv.examineBackends(ctx) })
	}
	group.Wait()
	return cmp.Or(errs...)
}

func closeInventories(all []*inventory) {
	for _, inv := range all {
		inv.close()
	}
}

func (c *lossCheck) isForced() bool {
	return c.forcedTakeover || c.decision != nil || slices.ContainsFunc(c.all, func(inv *inventory) bool { return len(inv.force) > 0 })
}

func (c *lossCheck) checkMirror(ctx context.Context, inv *inventory) error {
	chosen := inv.chosen()
	startsAnew := inv.record == nil && !inv.mayRestore()
	mayHaveHadData := len(inv.archives) > 0 || c.refounded
	switch {
	case chosen == nil && startsAnew && mayHaveHadData:
		return unreadable(inv) // the mirror would wait for the backends, and start without this check
	case chosen == nil, chosen.blank && inv.mayRestore():
		return nil // the mirror or the restorer decides
	case chosen.blank:
		return cmp.Or(c.checkBlank(ctx, inv, chosen), c.checkUnqualified(inv))
	}
	if err := cmp.Or(c.checkUnqualified(inv), c.checkForeign(ctx, inv, chosen)); err != nil {
		return err
	}
	return c.checkBehind(ctx, inv, chosen)
}

// unreadable returns an error for the first backend that could not be examined, or nil.
func unreadable(inv *inventory) error {
	for _, r := range inv.replicas {
		if r.err != nil {
			return fmt.Errorf("cannot determine whether backend %s is empty: %w", r.Name, r.err)
		}
	}
	return nil
}

// checkBlank keeps a log without data from replacing a database (rule O5).
func (c *lossCheck) checkBlank(ctx context.Context, inv *inventory, chosen *replica) error {
	const newDatabase = "A new, empty database needs empty backends, a new state directory and a new archive"
	what := fmt.Sprintf("backend %s holds no data", chosen.Name)
	if holder := inv.newest((*replica).hasData); holder != nil {
		hints := []string{fmt.Sprintf("No backend was changed. Mount the disk of %s, or complete its restore", chosen.Name)}
		reason := fmt.Sprintf("%s, and would replace the database in backend %s", what, holder.Name)
		if inv.isCurrent(holder) {
			return refuse(reason, append(hints, "To serve the current database, start without -force", newDatabase)...)
		}
		for _, b := range inv.archives {
			if b.last > holder.last {
				hints = append(hints, c.backupHint(inv, b))
			}
		}
		offer := fmt.Sprintf("Backend %s ends at %s; to serve it and give up all later commits, start once with %s",
			holder.Name, when(holder.last), c.forceFlag(inv, holder.Name))
		return &forcibleError{refuse(reason, append(hints, offer, newDatabase)...), opening.OfferLoss("\n" + offer)}
	}
	forgotten := slices.ContainsFunc(c.all, func(other *inventory) bool {
		return other.record == nil && other.newest((*replica).hasData) != nil
	})
	if i := slices.IndexFunc(inv.archives, func(b *backup) bool { return forgotten || c.replacesOwner(ctx, inv, b) }); i >= 0 {
		b := inv.archives[i]
		return refuse(fmt.Sprintf("%s, but backup %s holds a database up to %s", what, b.section, when(b.last)),
			"Nothing was changed. Mount any missing disk", c.restoreHint(inv, b), newDatabase, copyHint)
	}
	if err := unreadable(inv); err != nil && inv.record != nil && inv.record.Last != nil && inv.record.Last.TID != chosen.last {
		return refuse(fmt.Sprintf("%s, but the mirror had a database; %v", what, err),
			"Nothing was changed. Bring that backend back, or restore a backup into "+chosen.Name, newDatabase)
	}
	return nil
}

// replacesOwner reports whether this server is meant to continue b. Otherwise it is a new server with a
// copied configuration, beside the running original: it may start, and its backup is refused.
func (c *lossCheck) replacesOwner(ctx context.Context, inv *inventory, b *backup) bool {
	if b.adopted || c.isForced() || c.cfg.Cluster != nil {
		return true
	}
	inv.logger.Warn("the backup has more than the backends; checking whether its server still runs", "backup", b.section)
	_, err := examine.Ask(ctx, func(ctx context.Context) (any, error) { return nil, b.AskOwner(ctx) })
	return err == nil // a server that may not write to the archive is no replacement either
}

// checkAnyData keeps a cluster that has lost its membership records from starting again without any data,
// even if no archive shows what is missing.
func (c *lossCheck) checkAnyData() error {
	mayHaveLostRecords := c.refounded || c.forcedTakeover
	if !mayHaveLostRecords || slices.ContainsFunc(c.all, c.justifiesStart) {
		return nil
	}
	inv := c.all[0]
	return refuse("the membership records are lost, and no reachable backend holds data",
		"Start the hosts that have the database, mount any missing disk, or restore a backup into a backend",
		"To start with empty databases, restart the host of backend "+inv.chosen().Name+" once with "+c.forceFlag(inv, inv.chosen().Name))
}

// justifiesStart reports whether inv is a reason for checkAnyData to let the cluster start.
func (c *lossCheck) justifiesStart(inv *inventory) bool {
	hasSurvived := inv.record != nil || inv.newest((*replica).hasData) != nil
	isForcedByName := len(inv.force) > 0 && !c.forcedTakeover
	isDecidedElsewhere := inv.mayRestore() || inv.chosen() == nil // see checkMirror
	return hasSurvived || isForcedByName || isDecidedElsewhere
}

// checkUnqualified refuses a name in -force that was probably meant for another mirror (rule O6).
func (c *lossCheck) checkUnqualified(inv *inventory) error {
	for _, name := range c.unqualified {
		better := inv.supersedes(name)
		others := slices.DeleteFunc(slices.Clone(c.all), func(other *inventory) bool {
			return other == inv || !slices.Contains(other.local.Force, name)
		})
		if better == nil || !slices.Contains(inv.force, name) || len(others) == 0 {
			continue
		}
		var meant []string
		for _, other := range others {
			if other.supersedes(name) == nil {
				meant = append(meant, "-force "+plaintext.Typed(config.MemberName(other.name, name)))
			}
		}
		hint := "Nothing was changed. Start without -force"
		if len(meant) > 0 {
			hint = "Nothing was changed. Name the mirror that you mean, as in " + strings.Join(meant, " or ")
		}
		return refuse(fmt.Sprintf("-force %s selects a backend in several mirrors; in this one, it is out of sync, and backend %s is up to date", name, better.Name),
			hint, "To discard what only "+better.Name+" holds, name "+plaintext.Typed(config.MemberName(inv.name, name)))
	}
	return nil
}

// supersedes returns an up-to-date backend if the named one is out of sync, and otherwise nil.
func (inv *inventory) supersedes(name string) *replica {
	selected := inv.newest(func(r *replica) bool { return r.Name == name })
	if selected == nil || inv.record != nil && slices.Contains(inv.record.InSync, name) {
		return nil
	}
	return inv.newest(func(r *replica) bool { return inv.isCurrent(r) || inv.record == nil && r.last > selected.last })
}

// checkForeign keeps the database of another mirror from replacing this one's (rule O5).
func (c *lossCheck) checkForeign(ctx context.Context, inv *inventory, chosen *replica) error {
	own := slices.DeleteFunc(slices.Clone(inv.replicas), func(r *replica) bool {
		return r == chosen || slices.Contains(inv.force, r.Name) || !r.hasData()
	})
	hasCommitted := inv.record != nil && inv.record.Last != nil
	hasOwnHistory := len(own) > 0 || len(inv.archives) > 0 || hasCommitted
	if len(c.all) == 1 || !hasOwnHistory {
		return nil // nothing would be replaced
	}
	other := c.origin(ctx, inv, chosen, own)
	if other == nil {
		return nil
	}
	hints := []string{"Nothing was changed. Check the paths of the backends, and which backup was restored into " + chosen.Name}
	if len(inv.archives) > 0 {
		hints = append(hints, c.restoreHint(inv, inv.archives[0]))
	}
	return refuse(fmt.Sprintf("backend %s holds the database of storage %s", chosen.Name, other.name),
		append(hints, "A copy of that database needs otherwise empty backends, a new state directory and a new archive")...)
}

// origin returns the other mirror from which the log of chosen comes, or nil. own lists the backends that
// show the history of inv. One mirror may have begun as a copy of another, so the end of the log counts
// before its beginning.
func (c *lossCheck) origin(ctx context.Context, inv *inventory, chosen *replica, own []*replica) *inventory {
	others := slices.DeleteFunc(slices.Clone(c.all), func(other *inventory) bool { return other == inv })
	find := func(match func(*inventory) bool) *inventory {
		if i := slices.IndexFunc(others, match); i >= 0 {
			return others[i]
		}
		return nil
	}
	archived := func(m *inventory) bool {
		return slices.ContainsFunc(m.archives, func(b *backup) bool {
			relation := examine.Relate(ctx, b.Archive, chosen.log)
			return relation == archive.Behind || relation == archive.Current
		})
	}
	// The log that another mirror is about to choose is no evidence: the same restore may have filled both.
	witnesses := func(m *inventory) []*replica {
		return slices.DeleteFunc(slices.Clone(m.replicas), func(r *replica) bool {
			return m.choosesLog() && r == m.chosen() && !m.isCurrent(r)
		})
	}
	if inv.record != nil && inv.record.Last != nil && examine.Has(ctx, chosen.log, inv.record.Last.TID) || archived(inv) {
		return nil
	}
	first, _, _ := examine.FirstFrom(ctx, chosen.log, 1, chosen.last)
	for _, tid := range []storage.TID{chosen.last, first} {
		holds := func(r *replica) bool { return examine.Has(ctx, r.log, tid) }
		if slices.ContainsFunc(own, holds) || inv.record != nil && inv.record.First != nil && inv.record.First.TID == tid {
			return nil
		}
		if other := find(func(m *inventory) bool { return slices.ContainsFunc(witnesses(m), holds) }); other != nil {
			return other
		}
	}
	return find(archived)
}

// checkBehind keeps a mirror from serving less than its archive holds, unless -force names the backend. A
// forced takeover accepts only the loss of what unreachable hosts alone hold.
func (c *lossCheck) checkBehind(ctx context.Context, inv *inventory, chosen *replica) error {
	if len(inv.local.Force) > 0 {
		return nil
	}
	for _, b := range inv.archives {
		isBehind := chosen.last < b.last && examine.Relate(ctx, b.Archive, chosen.log) == archive.Behind
		if isBehind && !inv.restoredToPoint(ctx, c.all, chosen.last) && c.replacesOwner(ctx, inv, b) {
			if err := unreadable(inv); err != nil && !c.isForced() {
				return err // that backend may have the rest
			}
			offer := "To give up the later commits, start the server of that backend once with " + c.forceFlag(inv, chosen.Name)
			refusal := refuse(fmt.Sprintf("backend %s ends at %s, but the backup reaches %s", chosen.Name, when(chosen.last), when(b.last)),
				"Nothing was changed. Start any missing host, and mount any missing disk", c.restoreHint(inv, b), offer, copyHint)
			return &forcibleError{refusal, opening.OfferLoss("\n" + offer)}
		}
	}
	return nil
}
