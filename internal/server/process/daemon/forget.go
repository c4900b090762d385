package daemon

// "zeoraid forget" retires what a cluster has stored for a mirror that was removed, so that a new database can have its name.
// A leader does that at once. If the new database is configured already, its mirror refuses to start, and there is no
// leader. The request then waits for this host's next attempt to lead.

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/server/restoring/examine"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/internal/text/legacy"
	"github.com/zeoraid/raidstorage/storage"
)

// forgetRequest waits for a term.
type forgetRequest struct {
	mirror  string
	retired bool
	done    chan error // capacity 1; retired is set before
}

// Retire sets the cluster's state of a mirror aside, for the admin API. It reports whether there was any, and leaves
// a mirror alone that is being served.
func (h *host) Retire(ctx context.Context, mirror string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, turnTimeout)
	defer cancel()
	q := &forgetRequest{mirror: mirror, done: make(chan error, 1)}
	retry := time.NewTicker(acquireRetryPeriod)
	defer retry.Stop()
	for {
		if c := h.changing.Load(); c != nil {
			return c.retire(ctx, mirror)
		}
		select {
		case h.forgetting <- q:
			err := <-q.done // the term bounds it
			return q.retired, err
		case <-retry.C:
			h.runner.Wake()
		case <-ctx.Done():
			return false, errors.New("nothing was changed, because this host could not become the leader; see its status, and repeat the command")
		}
	}
}

// retire is [host.Retire] on a leader.
func (c *changer) retire(ctx context.Context, mirror string) (bool, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.opened.Mirrors[mirror] != nil {
		return false, nil
	}
	return c.retireIn(ctx, c.tenure, mirror)
}

// noteServed records which mirrors are absent. A failure costs only the hint of explainReuse.
func (c *changer) noteServed(ctx context.Context) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.noteServedLocked(ctx)
}

func (c *changer) noteServedLocked(ctx context.Context) {
	var served []string
	for name := range c.opened.Mirrors {
		served = append(served, name)
	}
	ctx, cancel := context.WithTimeout(ctx, quorumTimeout)
	defer cancel()
	if err := c.tenure.NoteServed(ctx, served); err != nil {
		c.logger.Debug("cannot record which mirrors are absent", "err", err)
	}
}

// answerForget serves a waiting request, before the term opens the mirrors.
func (h *host) answerForget(ctx context.Context, t *cluster.Tenure) {
	select {
	case q := <-h.forgetting:
		err := h.checkGone(ctx, t, q.mirror)
		if err == nil {
			q.retired, err = h.retireIn(ctx, t, q.mirror)
		}
		q.done <- err
	default:
	}
}

// checkGone returns an error if the mirror is configured, and its recorded database may still be there. Its record is
// then needed: it says which backends are stale.
func (h *host) checkGone(ctx context.Context, t *cluster.Tenure, mirror string) error {
	refusal := func(format string, args ...any) error {
		return &storage.InvalidError{Op: "storage " + mirror, Reason: "it is configured, and " + fmt.Sprintf(format, args...)}
	}
	cfg := h.cfg.Load()
	if mirrorNamed(cfg, mirror) == nil {
		return nil
	}
	if barrier, err := (termBarriers{t, cfg}).Barrier(ctx); err != nil {
		return err
	} else if barrier.ID != "" {
		return refusal("a restore is unfinished")
	}
	all, err := h.takeInventory(h.startEnv(ctx, cfg, t))
	if err != nil {
		return err
	}
	defer closeInventories(all)
	inv := all[slices.IndexFunc(all, func(inv *inventory) bool { return inv.name == mirror })]
	if inv.record == nil {
		return nil
	}
	if err := inv.examineBackends(ctx); err != nil {
		return err
	}
	if t.WasAbsent(ctx, mirror) {
		for _, r := range inv.replicas {
			if r.err != nil && legacy.MissingFile(r.err.Error()) {
				r.err, r.blank = nil, true // like a missing file of this host
			}
		}
	}
	if err := unreadable(inv); err != nil {
		return refusal("%v; start all hosts or, if that does not help, remove the storage from the configuration and restart them; then repeat the command", err)
	}
	if holder := inv.newest(func(r *replica) bool { return inv.mayHoldRecorded(ctx, r) }); holder != nil {
		return refusal("backend %s still holds its database", holder.Name)
	}
	return nil
}

// mayHoldRecorded reports whether r has data that is not known to be of another database than the record's.
func (inv *inventory) mayHoldRecorded(ctx context.Context, r *replica) bool {
	first, last := inv.record.First, inv.record.Last
	if !r.hasData() || first == nil {
		return r.hasData()
	}
	return examine.MayHaveHad(ctx, r.log, first.TID, r.last) || last != nil && examine.Has(ctx, r.log, last.TID)
}

func (h *host) retireIn(ctx context.Context, t *cluster.Tenure, mirror string) (bool, error) {
	// The agreed backends would override those of a new database. This comes first, so that a repetition completes it.
	if next := withoutMirror(config.Agreed(h.cfg.Load().Cluster), mirror); next != nil {
		if err := t.Agree(ctx, next); err != nil {
			return false, err
		}
	}
	retired, err := t.Retire(ctx, mirror)
	if retired {
		h.logger.Warn("retired the cluster's state of a removed mirror", "storage", mirror)
	}
	return retired, err
}

// withoutMirror returns the version after a that lacks the mirror, or nil if a does.
func withoutMirror(a *cluster.Agreed, mirror string) *cluster.Agreed {
	var fields, mirrors map[string]json.RawMessage
	isParsed := a.InForce() && json.Unmarshal(a.Data, &fields) == nil && json.Unmarshal(fields["mirrors"], &mirrors) == nil
	if !isParsed || mirrors[mirror] == nil {
		return nil
	}
	delete(mirrors, mirror)
	fields["mirrors"], _ = json.Marshal(mirrors) // neither can fail
	data, _ := json.Marshal(fields)
	return a.Next(a.Config, data)
}

// explainReuse adds a remedy to err for each mirror that has failed to open on its return to the configuration. One that
// has never left gets no such offer, because its disks may merely be missing.
func explainReuse(ctx context.Context, t *cluster.Tenure, err error) error {
	var hints []string
	for _, name := range failedStorages(err) {
		if t.WasAbsent(ctx, name) {
			hints = append(hints, fmt.Sprintf("The cluster remembers an earlier storage %s. Only if that is gone for good, and this is a new database, run: %s",
				name, cmdline.Build("forget", name)))
		}
	}
	if hints == nil {
		return err
	}
	return &blockedError{err, slices.Insert(running.ErrorLines(err), 1, hints...)} // hosts publish only the beginning of a failure
}
