package siblings

// The surveys follow the logs in the background. A mistake in a declaration then shows before a pack depends on
// it, and a storage that leaves before the first pack is remembered.

import (
	"context"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/health"
)

const (
	// A round reads each log for about watchSlice. The pause is at least idleFactor times as long as the round,
	// so that the first pass leaves the disks to clients.
	watchPause = time.Second
	watchSlice = 500 * time.Millisecond
	idleFactor = 9
	// thoroughInterval is how often the results are checked again and saved, and failed storages are retried.
	thoroughInterval = 5 * time.Minute
	// finalTimeout bounds the round at a stop, for which a successor may be waiting.
	finalTimeout = time.Second
	// removalTimeout bounds the round before a storage is removed, for which no client waits.
	removalTimeout = 10 * time.Second

	// warningSite is the kind of the warning that the data contradicts a <site> section.
	warningSite = "site-mismatch"
	siteHint    = "correct the section according to the site's zope.conf, and reload; until then, packs keep whatever these references can mean. " +
		`If the section is right, the references dangle, and "zeoraid verify" lists them`
)

// watcher is the state of [Set.Watch].
type watcher struct {
	set  *Set
	stop func()
	// These storages have failed since the last thorough round, with their logs or with their notes.
	failed, failedNotes map[*member]bool
}

// Watch keeps the surveys, the referrers and the warnings of the mirrors up to date, until the result is closed.
// That must precede the closing of the storages.
func (s *Set) Watch() io.Closer {
	w := s.newWatcher()
	w.stop = background.Go(context.Background(), w.run)
	return w
}

func (s *Set) newWatcher() *watcher {
	return &watcher{set: s, failed: make(map[*member]bool), failedNotes: make(map[*member]bool)}
}

// RecordReferences adds the last commits of all storages to the referrers, because some are about to be removed
// (rule K21). It does not wait for a disk that hangs.
func (s *Siblings) RecordReferences(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, removalTimeout)
	defer cancel()
	_ = deadline.Do(ctx, abandoning(removalTimeout), func(ctx context.Context) error {
		s.set.newWatcher().finish(ctx, removalTimeout)
		return nil
	})
}

func (w *watcher) run(ctx context.Context) {
	ticker := time.NewTicker(thoroughInterval)
	defer ticker.Stop()
	for pause := watchPause; ; {
		thorough, save := true, false
		select {
		case <-w.set.changed:
		case <-ticker.C:
			save = true
		case <-time.After(pause):
			thorough = false
		case <-ctx.Done():
			return
		}
		r, err := w.set.newRound(ctx)
		if err != nil {
			return
		}
		r.thorough, r.slice = thorough, watchSlice
		began := time.Now()
		w.play(ctx, r)
		pause = max(backoff.UntilTick(watchPause), idleFactor*time.Since(began))
		if save {
			for _, m := range r.members {
				r.saveSurveys(ctx, m)
			}
		}
	}
}

// play makes one round. It reports no failure: the storage has its own status, and a pack names the cause.
func (w *watcher) play(ctx context.Context, r *round) {
	hasUse := func(m *member) bool { return !m.options().Passive || r.sites.Declared(m.name) }
	if !slices.ContainsFunc(r.members, hasUse) {
		r.reportMistakes() // a reload may have removed the sites
		return
	}
	if r.thorough {
		clear(w.failed)
		clear(w.failedNotes)
	}
	for _, m := range r.members {
		if len(r.members) > 1 && !w.failed[m] && ctx.Err() == nil {
			w.failed[m] = r.tryUpdate(ctx, m) != nil && ctx.Err() == nil
		}
	}
	r.updateWitnesses(ctx)
	r.reportMistakes()
	for _, m := range r.members {
		if m.notebook() != nil && !w.failedNotes[m] && ctx.Err() == nil {
			_, err := r.remember(ctx, m)
			w.failedNotes[m] = err != nil && ctx.Err() == nil
		}
	}
}

// Close never fails. It does not wait for a disk that hangs.
func (w *watcher) Close() error {
	ctx, cancel := context.WithTimeout(context.Background(), finalTimeout)
	defer cancel()
	_ = deadline.Do(ctx, abandoning(finalTimeout), func(ctx context.Context) error {
		w.stop()
		w.finish(ctx, finalTimeout)
		return nil
	})
	return nil
}

// finish adds the last commits, because the next start may lack their storage.
func (w *watcher) finish(ctx context.Context, timeout time.Duration) {
	if r, err := w.set.newRound(ctx); err == nil {
		// Only a storage outside a mirror can return as an older copy, so only its last transaction matters.
		r.thorough = slices.ContainsFunc(r.members, func(m *member) bool { return m.mirror() == nil })
		r.slice = timeout / time.Duration(2*len(r.members))
		w.play(ctx, r)
	}
}

// reportMistakes warns on the mirror whose references contradict its declaration. For another kind of storage,
// it warns on the mirrors that they can mean.
func (r *round) reportMistakes() {
	mistakes := make(map[string][]string)
	for _, m := range r.members {
		for _, t := range r.targets(m) {
			if m.mirror() != nil {
				t.Storages = []string{m.name}
			}
			for _, name := range t.Storages {
				if t.Mistake() != "" {
					mistakes[name] = append(mistakes[name], t.Mistake())
				}
			}
		}
	}
	for _, m := range r.members {
		switch monitor := health.Of(m.storage); {
		case monitor == nil:
		case len(mistakes[m.name]) > 0:
			monitor.Warn(warningSite, strings.Join(mistakes[m.name], "; "), siteHint, time.Time{})
		default:
			monitor.Clear(warningSite)
		}
	}
}
