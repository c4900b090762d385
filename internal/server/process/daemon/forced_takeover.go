package daemon

// A forced takeover gives up only what unreachable hosts alone hold (rule O6). It forces no mirror that
// starts without force, and continues with the newest reachable log that extends this host's.

import (
	"context"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/server/restoring/examine"
)

// refusedMirrors returns the mirrors that have refused to start, or nil if the first failure in err is of another kind.
func refusedMirrors(err error) (names []string) {
	for i, failure := range running.Failures(err) {
		if errtype.Is[*raidstorage.StartError](failure) {
			names = append(names, failure.Name)
		} else if i == 0 {
			return nil
		}
	}
	return names
}

// forceRefused returns the configuration that forces the refused mirrors, or nil if this host cannot force
// them all. It fails if the loss check does.
func (d *daemon) forceRefused(ctx context.Context, env startEnv, refused []string) (*config.Config, error) {
	env.forcedTakeover = true
	all, err := d.takeInventory(env)
	defer closeInventories(all)
	if err == nil {
		err = examineInventories(ctx, all)
	}
	if err != nil {
		return nil, err
	}
	var choices [][]string
	for _, inv := range all {
		if slices.Contains(refused, inv.name) {
			best := inv.continuation(ctx)
			if best == nil || len(inv.force) > 0 { // -force has named a backend that is not usable
				return nil, nil
			}
			inv.force = []string{best.Name}
		}
		choices = append(choices, inv.force)
	}
	if err := d.checkLoss(ctx, env, all); err != nil {
		return nil, err
	}
	cfg := env.cfg.Trusting(noBackends)
	for i, v := range cfg.Storages { // a cluster has only mirrors
		v.Kind.(*config.Mirror).Force = choices[i]
	}
	return cfg, nil
}

// continuation returns the newest backend that continues the log of this host, or nil if this host has no
// readable backend.
func (inv *inventory) continuation(ctx context.Context) *replica {
	own := inv.newest(func(r *replica) bool { return r.local })
	if own == nil {
		return nil
	}
	anchor := own.last
	if record := inv.record; record != nil && !slices.Contains(record.InSync, own.Name) {
		// The mirror has accounted for all of a stale log, so an in-sync backend supersedes it.
		known := max(record.Left[own.Name], record.Told[own.Name], record.Overruled[own.Name])
		if current := inv.newest(inv.isCurrent); current != nil && own.last <= known {
			return current
		}
		if tail, ok := record.Tails[own.Name]; ok && own.last <= tail.Through {
			anchor = min(anchor, tail.After) // later ones may never have been acknowledged
		}
	}
	best := inv.newest(func(r *replica) bool {
		if r.last <= own.last || inv.record != nil && max(inv.record.Overruled[r.Name], inv.record.Told[r.Name]) > 0 {
			return false // it has no more, or it has a discarded or foreign history
		}
		found, packed, _ := examine.FirstFrom(ctx, r.log, anchor, r.last)
		return own.blank || anchor == 0 || found == anchor || packed
	})
	if best == nil {
		return own
	}
	return best
}

// refusal is a forced takeover that the loss check has refused.
type refusal struct {
	err error
	at  time.Time
}

// noteRefusal passes a refusal of the loss check on to the operator who has forced the takeover. A host that
// was started with -force stops, like a standalone server: the flag is not used up, and must not linger.
func (h *host) noteRefusal(ctx context.Context, t *cluster.Tenure, err error) error {
	if errtype.Is[*cluster.LossError](err) && t.Forced() {
		h.refusal.Store(&refusal{explainReuse(ctx, t, err), time.Now()})
		if t.ForcedAtStart() {
			h.stop(err)
		}
	}
	return t.Notice(err)
}

// ForceRefusal returns why a forced takeover was refused after since, for the admin API.
func (h *host) ForceRefusal(since time.Time) error {
	if r := h.refusal.Load(); r != nil && r.at.After(since) {
		return r.err
	}
	return nil
}
