package daemon

// Sites share their start, so one that cannot open keeps the others down. An operator who is in a hurry to bring
// those back must not be led to give up commits.

import (
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/server/restoring/decision"
	"github.com/zeoraid/raidstorage/internal/server/restoring/restore"
)

const startTogether = "All storages start together; "

// blockedError is a failed start with the advice for the storages that have opened.
type blockedError struct {
	cause error
	lines []string
}

func (e *blockedError) Error() string   { return running.OneLine(e.lines) }
func (e *blockedError) Lines() []string { return slices.Clone(e.lines) }
func (e *blockedError) Unwrap() error   { return e.cause }

func failedStorages(err error) (names []string) {
	for _, failure := range running.Failures(err) {
		names = append(names, failure.Name)
	}
	return names
}

// explainBlockage adds to err how to serve the storages that it does not blame. err may be nil.
func explainBlockage(env startEnv, err error) error {
	b := env.cfg.SiteMap().Blockage(failedStorages(err))
	advice := b.Advice(env.cfg.Cluster != nil)
	if advice == "" || len(env.served) > 0 || slices.ContainsFunc(b.Storages, env.decisionNeeds) {
		return err
	}
	lines := running.ErrorLines(err)
	if wantsForce := env.cfg.Trusts() || env.forcedTakeover; b.Separate && !wantsForce {
		lines = withoutForce(err)
	}
	// It precedes the other advice, because hosts publish only the beginning of a failure.
	at := 1
	for env.cfg.Cluster == nil && at < len(lines) && strings.HasPrefix(lines[at], " ") { // the backends
		at++
	}
	mayNeedRestore := func(f *running.StorageError) bool { return restorableRefusal(f) != nil || opening.OfferedLoss(f) != "" }
	if env.cfg.Cluster != nil && slices.ContainsFunc(running.Failures(err), mayNeedRestore) { // otherwise offerBackups adds it
		lines = slices.Insert(lines, at, recoveryHint(env))
	}
	return &blockedError{err, slices.Insert(lines, at, startTogether+advice)}
}

// explainBarrier adds to err how to serve the sites that an unfinished restore does not concern. err may be nil.
func explainBarrier(env startEnv, err error) error {
	unfinished, ok := errors.AsType[*decision.UnfinishedError](err)
	if !ok || errtype.Is[*blockedError](err) {
		return err
	}
	b := env.cfg.SiteMap().Blockage(append(failedStorages(err), unfinished.Mirrors...))
	if advice := b.Advice(env.cfg.Cluster != nil); advice != "" && b.Separate {
		return &blockedError{err, append(strings.Split(strings.Join(running.ErrorLines(err), "\n"), "\n"), startTogether+advice)}
	}
	return err
}

// decisionNeeds reports whether the restore that is being applied cannot be finished without a storage. In a
// cluster, any mirror may hold its barrier.
func (env startEnv) decisionNeeds(name string) bool {
	if env.decision == nil {
		return false
	}
	return env.cfg.Cluster != nil || env.decision.Choice(name) != nil || stateDirs(env.cfg)[name] == env.cfg.HostStateDir()
}

// withoutForce returns the lines of the failures in err, without their offers to give up data. The preview of
// a restore takes their place, because it first shows what each choice would lose.
func withoutForce(err error) (all []string) {
	for _, failure := range running.Failures(err) {
		text := strings.Join(running.ErrorLines(failure), "\n")
		if offer := opening.OfferedLoss(failure); offer != "" {
			text = strings.Replace(text, offer, "", 1)
		}
		all = append(all, strings.Split(text, "\n")...)
	}
	return all
}

func recoveryHint(env startEnv) string {
	return "To compare the backends and preview a recovery" + onThisHost(env.cfg) + ", run: " + restore.Command(env.cfg)
}

// attemptLifetime is how long the outcome of a takeover predicts that of the next.
const attemptLifetime = 2 * time.Minute

// attempt is the outcome of a takeover.
type attempt struct {
	failed []string // the mirrors that did not open
	ended  time.Time
}

// blockers returns [restore.Host.Blockers]. a may be nil.
func (a *attempt) blockers() []string {
	if a == nil || time.Since(a.ended) > attemptLifetime {
		return nil
	}
	return a.failed
}
