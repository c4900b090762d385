package daemon

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/server/restoring/decision"
	"github.com/zeoraid/raidstorage/internal/server/restoring/examine"
	"github.com/zeoraid/raidstorage/internal/server/restoring/restore"
	"github.com/zeoraid/raidstorage/storage"
)

// cutTimeout bounds the truncation of a backend, which copies what it removes.
const cutTimeout = 12 * time.Hour

const committedSince = "clients have committed since it was requested"

// site implements [decision.Site] for one start of a standalone server, or one takeover.
type site struct {
	*daemon
	decision.Barriers
	env startEnv
	// release closes a local backend that the host keeps open between terms.
	release func(ctx context.Context, mirror, backend string) error
	// reserve makes a mirror allocate only later tids.
	reserve func(ctx context.Context, mirror string, floor storage.TID) error
	open    func(context.Context, startEnv) (*running.Opened, error)

	mirrors map[string]*inventory // those of the decision; set by Check
	opened  *running.Opened
}

// start opens the mirrors, and first applies latest if it is active.
func (s *site) start(ctx context.Context, host string, latest *decision.Decision) (*running.Opened, error) {
	if latest.Active() {
		lock, err := s.decisions.dir.Lock(ctx)
		if err != nil {
			return nil, err
		}
		defer lock.Close()
		if latest, err = s.decisions.dir.Load(); err != nil {
			return nil, err
		}
	}
	err := decision.Start(ctx, s, host, latest)
	if err != nil && s.opened != nil {
		return nil, errors.Join(err, s.opened.Close())
	}
	return s.opened, explainBarrier(s.env, err)
}

// Has implements [decision.Site].
func (s *site) Has(mirror string) bool {
	return stateDirs(s.env.cfg)[mirror] != "" || s.env.cfg.HasRenamed(mirror)
}

// Save implements [decision.Site].
func (s *site) Save(d *decision.Decision) error {
	err := s.decisions.Save(d)
	switch {
	case err != nil:
	case d.State == decision.Suspended:
		s.logger.Warn("restore suspended", "reason", d.Problem, "hint", restore.Advice(s.env.cfg, "to preview it again", d.Command))
	case d.State == decision.Applied && d.WayBackTID() != 0:
		s.logger.Warn("restore applied",
			"command", d.Command, "hint", restore.Advice(s.env.cfg, "to take it back", restore.WayBackCommand(s.env.cfg, d)))
	case d.State == decision.Applied:
		s.logger.Warn("restore applied", "command", d.Command)
	}
	return err
}

// Check implements [decision.Site].
func (s *site) Check(ctx context.Context, d *decision.Decision, resumed bool) error {
	fresh := s.decisions.isFresh(d)
	all, err := s.takeInventory(s.env)
	if err != nil {
		return err
	}
	all = slices.DeleteFunc(all, func(inv *inventory) bool { return d.Choice(inv.name) == nil })
	defer closeInventories(all)
	s.mirrors = make(map[string]*inventory)
	for _, inv := range all {
		s.mirrors[inv.name] = inv
		if err := s.release(ctx, inv.name, d.Choice(inv.name).Backend); err != nil {
			return err
		}
		inv.openArchives(ctx, forcedArchiveContactTimeout)
	}
	if err := examineInventories(ctx, all); err != nil {
		return err
	}
	through := d.Through
	for i := range d.Choices {
		c := &d.Choices[i]
		inv, reason := s.mirrors[c.Mirror], ""
		switch {
		case inv != nil && slices.ContainsFunc(inv.replicas, func(r *replica) bool { return !r.local && r.Name == c.Backend }):
			reason = "backend " + c.Backend + " belongs to another host; the command was run on the wrong one"
		case inv == nil || inv.replica(c.Backend) == nil:
			reason = "the server has no backend " + c.Backend + "; reload its configuration"
		case resumed && inv.hasClientCommit(ctx, through), !resumed && !fresh && inv.mayHaveCommitted(d):
			reason = committedSince
		case !resumed:
			reason = inv.checkChoice(ctx, *c, fresh)
			if inv.hasClientCommit(ctx, c.Seen) {
				c.Seen = max(c.Seen, inv.end())
				if keepsAll := reason == "" && !c.Staged && !c.Cut; keepsAll { // so they need no way back
					c.End = max(c.End, inv.replica(c.Backend).last)
				}
			}
			if served := inv.newest(inv.isCurrent); served != nil && c.ReplacedEnd != 0 {
				c.ReplacedEnd = max(c.ReplacedEnd, served.last)
			}
			d.Through = max(d.Through, inv.end())
		}
		if ctx.Err() != nil {
			return ctx.Err()
		} else if reason != "" {
			return &decision.Objection{Reason: "mirror " + c.Mirror + ": " + reason}
		}
	}
	return nil
}

// replica returns the named local backend, or nil.
func (inv *inventory) replica(name string) *replica {
	if i := slices.IndexFunc(inv.replicas, func(r *replica) bool { return r.local && r.Name == name }); i >= 0 {
		return inv.replicas[i]
	}
	return nil
}

// end returns the latest transaction in a readable backend with data, or in an archive.
func (inv *inventory) end() (last storage.TID) {
	if r := inv.newest((*replica).hasData); r != nil {
		last = r.last
	}
	for _, b := range inv.archives {
		last = max(last, b.last)
	}
	return last
}

// mayHaveCommitted reports whether the mirror may have transactions that d has not given up. Without an in-sync
// backend to ask, any later activity counts.
func (inv *inventory) mayHaveCommitted(d *decision.Decision) bool {
	if record := inv.record; record != nil && inv.newest(inv.isCurrent) == nil {
		changedSince := record.Time.After(d.Stored)
		committedSince := record.Last != nil && record.Last.TID > d.Through
		if changedSince || committedSince {
			return true
		}
	}
	return inv.end() > d.Through
}

func (inv *inventory) hasClientCommit(ctx context.Context, after storage.TID) bool {
	return slices.ContainsFunc(inv.replicas, func(r *replica) bool { return r.hasData() && restore.HasClientCommit(ctx, r.log, after) })
}

// checkChoice returns why the data is no longer as the operator has seen it, or "" (rule O1).
func (inv *inventory) checkChoice(ctx context.Context, c decision.Choice, fresh bool) string {
	target, file := inv.replica(c.Backend), inv.files()[c.Backend]
	end := inv.end()
	// The preview has announced that the cut of a served backend also removes what clients commit until then.
	mayContinue := !c.Cut || fresh && !c.Staged && inv.isCurrent(target)
	if c.Newest && end > c.Seen && !(mayContinue && examine.Has(ctx, target.log, end)) {
		return "a newer history has become reachable, which ends at " + when(end)
	}
	switch {
	case c.Cut && file == nil:
		return "backend " + c.Backend + " is not a file"
	case c.Staged:
		if end, err := restore.Staging(file).Staged(ctx); err != nil || end != c.End {
			return "the staged data of backend " + c.Backend + " is missing or has changed"
		}
	case target.err != nil:
		return fmt.Sprintf("backend %s: %v", c.Backend, target.err)
	case c.End != 0:
		if err := checkRestorable(ctx, target.log, c); err != nil {
			return err.Error()
		}
	}
	return ""
}

// checkRestorable returns an error unless log has the chosen transaction, and the whole state at it.
func checkRestorable(ctx context.Context, log storage.Storage, c decision.Choice) error {
	found, _, err := compare.FirstFrom(ctx, log, c.End, c.End)
	_, packed, laterErr := compare.FirstFrom(ctx, log, c.End+1, storage.MaxTID)
	if err = errors.Join(err, laterErr); err == nil && (found != c.End || packed && c.Cut) {
		err = fmt.Errorf("backend %s no longer has the state at %s", c.Backend, when(c.End))
	}
	return err
}

// Prepare implements [decision.Site].
func (s *site) Prepare(ctx context.Context, d *decision.Decision, c decision.Choice) error {
	inv := s.mirrors[c.Mirror]
	defer progress.Start(ctx, "restoring storage "+c.Mirror).End()
	if c.Cut {
		if err := inv.cut(ctx, d, c); err != nil {
			return fmt.Errorf("storage %s: backend %s: %w", c.Mirror, c.Backend, err)
		}
	}
	for _, b := range inv.archives {
		if id, needed := inv.adoptionFor(b); needed && slices.Contains(c.Adopt, b.section) {
			if _, err := examine.Ask(ctx, func(ctx context.Context) (any, error) { return nil, b.Adopt(ctx, id) }); err != nil {
				inv.logger.Warn("cannot adopt the archive", "backup", b.section, "err", err) // the backup's warning says what to do
			}
		}
	}
	if inv.record == nil {
		return nil
	}
	return s.reserve(ctx, c.Mirror, d.WayBackTID()) // so that one moment precedes the restore in all mirrors
}

// skipTIDs makes the next start allocate only tids after floor. If the clock does not ensure that, the mark must
// change, or the start would continue the range that a clean shutdown has left unused (rule C2).
func skipTIDs(ctx context.Context, store raidstorage.Register, floor storage.TID) error {
	var step raidstorage.Marks
	if !floor.Time().Before(time.Now()) {
		step.TID = 1
	}
	_, err := store.Reserve(ctx, raidstorage.Marks{TID: floor}, step)
	return err
}

// adoptionFor returns the adoption that a restore needs: an offer if the archive is another mirror's, or else
// one for the owner, which records the operator's decision about undecided timelines (rule B19).
func (inv *inventory) adoptionFor(b *backup) (id string, needed bool) {
	if inv.record == nil || inv.record.Mirror != b.owner {
		return "", !b.adopted || b.undecided
	}
	return b.owner, b.undecided
}

// cut installs any staged data, and makes the backend end with the chosen transaction.
func (inv *inventory) cut(ctx context.Context, d *decision.Decision, c decision.Choice) (err error) {
	ctx, cancel := context.WithTimeout(ctx, cutTimeout)
	defer cancel()
	// Behind the barrier, no other host could take over.
	defer background.Go(ctx, func(ctx context.Context) { poll(ctx, time.Second, func() { storage.StillOpening(ctx) }) })()
	f := inv.files()[c.Backend]
	if f == nil {
		return errors.New("it is not a file")
	}
	if end, err := restore.Staging(f).Staged(ctx); c.Staged && err != nil {
		return err
	} else if c.Staged && end == c.End {
		saved, err := restore.Staging(f).Install(ctx)
		if err != nil {
			return err
		}
		inv.logger.Warn("installed the restored data", "backend", c.Backend, "tid", end, "kept", saved)
	}
	file, err := filestorage.Open(ctx, f.Path, filestorage.Options{
		MustExist: true,
		BlobDir:   f.BlobDir,
		UseUmask:  f.UseUmask,
		Logger:    inv.logger,
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	last, err := file.LastTID(ctx)
	if err == nil {
		err = checkRestorable(ctx, file, c)
	}
	if err != nil {
		return err
	}
	// What follows d.Through is from an interrupted attempt, and may already have been archived.
	if next, _, err := compare.FirstFrom(ctx, file, c.End+1, d.Through); next == 0 || err != nil {
		return err
	}
	return file.TruncateAfter(ctx, c.End, last)
}

// start returns the arguments with which the mirrors are opened.
func (env startEnv) start() opening.Start {
	return opening.Start{Decided: env.decision != nil, Origins: env.origins}
}

// originOf returns the origin of the data that c has chosen. inv describes the backends before any cut.
func (inv *inventory) originOf(c decision.Choice) opening.Origin {
	if c.Staged {
		return c.Origin
	}
	return opening.Origin{Served: inv.isCurrent(inv.replica(c.Backend))}
}

// Open implements [decision.Site].
func (s *site) Open(ctx context.Context, d *decision.Decision) (err error) {
	env := s.env
	env.origins = make(map[string]opening.Origin)
	if d != nil {
		env.cfg, env.decision = env.cfg.Trusting(noBackends), d
		for _, v := range env.cfg.Storages {
			if c := d.Choice(v.Name); c != nil {
				v.Kind.(*config.Mirror).Force = []string{c.Backend}
				env.origins[v.Name] = s.mirrors[v.Name].originOf(*c)
			}
		}
	}
	s.opened, err = s.open(ctx, env)
	return err
}
