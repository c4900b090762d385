package daemon

// The mirrors of a term never change (rule H29). A reload that adds or removes some has these steps:
//
//  1. Every running host compares its file with the leader's, and exports the added backends.
//  2. The leader opens the added mirrors without clients, until all their backends are in sync.
//  3. It hands over to itself, and puts the file into effect between the two terms. Taking the leader lock with the
//     new digest is the commit point.
//  4. The other hosts put their files into effect when these have the digest of the last leader.
//
// A crash before the commit point leaves the old set, and perhaps some exports, which the next attempt reuses.

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/hosts/succession"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/server/setup/hostaddr"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
)

const (
	// proposalTimeout outlasts a host's wait for one disk that hangs.
	proposalTimeout = askTimeout + stateDirTimeout
	// followTimeout is how long a reload waits for the other hosts to announce the new databases.
	followTimeout = 10 * time.Second
)

// proposal is the content of askDatabases. Hosts exchange it, so it may only gain fields.
type proposal struct {
	// File is the fileDigest that the host's file must have. A host that never leads runs no backups or packs, and
	// needs only the sortedDigest in Mirrors. With Export, the host exports its added backends.
	File    string `json:"file,omitempty"`
	Mirrors string `json:"mirrors,omitempty"`
	Export  bool   `json:"export,omitempty"`
	// Withdraw names the mirrors that will not be added after all. It replaces the other fields.
	Withdraw []string `json:"withdraw,omitempty"`
}

// fileDigest covers all that hosts compare in their announcements.
func fileDigest(cfg *config.Config) string {
	text := fmt.Appendf(nil, "%q %q %q %q", sortedDigest(cfg), backupDigests(cfg), packSchedules(cfg), sitesDigest(cfg))
	return fmt.Sprintf("%.16x", sha256.Sum256(text)) // fmt has sorted the keys
}

// changeDatabases applies a file with other mirrors. The caller holds c.mu.
func (c *changer) changeDatabases(ctx context.Context, file *config.Config, dryRun bool) ([]string, error) {
	have := c.cfg.Load()
	file = file.Trusting(noBackends) // -force applies only to a start
	cfg, err := file.Following(config.Agreed(have.Cluster))
	if err != nil {
		return nil, err
	}
	change := changedDatabases(have, cfg)
	from, to := withoutStorages(have, change.removed), withoutStorages(file, change.added)
	if others := differingSettings(from.Shared(), to.Shared()); len(others) > 0 {
		return nil, refuseOtherChanges(others...)
	}
	lines, err := c.describeDatabases(ctx, have, cfg, termBarriers{c.tenure, have})
	if err != nil {
		return nil, err
	}
	lines = append(lines, canceledPacks(c.opened, mirrorNames(have))...)
	if have.Cluster.LeaderOnly || have.SharedAddress != "" {
		lines = append(lines, "disconnect all clients, because only the leader serves them")
	}
	if err := c.checkNextTerm(ctx, change); err != nil {
		return lines, err
	}
	p := proposal{File: fileDigest(cfg), Mirrors: sortedDigest(cfg), Export: !dryRun}
	err = c.propose(ctx, p, onlyStorages(cfg, change.added))
	if dryRun {
		return lines, err
	}
	if err == nil {
		err = c.switchTerm(ctx, file, cfg, change)
	}
	if err != nil && len(change.added) > 0 {
		ctx := context.WithoutCancel(ctx)
		c.noteServedLocked(ctx) // their records may exist now
		c.askAll(ctx, proposal{Withdraw: change.added})
	}
	return lines, err
}

// checkNextTerm refuses a change after which this host could not open the remaining mirrors again (rule H28).
func (c *changer) checkNextTerm(ctx context.Context, change databaseChange) error {
	me := c.runner.Me()
	if me.NeverLeads {
		return refuseReload("the change needs a new term, but host %s was forced to lead; first run: zeoraid switchover", c.name)
	}
	isRemoved := func(m succession.Mirror) bool { return slices.Contains(change.removed, m.Name) }
	remaining := slices.DeleteFunc(snapshotMirrors(c.opened), isRemoved)
	candidate := prospect{Host: me, broken: c.surveyBackends(ctx), ignoreQuorumOfFailedMirrors: true}
	if reason := c.obstacle(candidate, remaining...); reason != "" {
		return refuseReload("the change needs a new term, which could not start: %s; repair or restore that mirror first", reason)
	}
	return nil
}

// propose is step 1. A host that is down must have no backend of the added mirrors.
func (c *changer) propose(ctx context.Context, p proposal, added *config.Config) error {
	var reasons []string
	for _, r := range c.askAll(ctx, p) {
		isRunning := slices.ContainsFunc(c.runner.Status().Hosts, func(v cluster.Host) bool { return v.Name == r.name })
		switch {
		case r.Accepted:
		case r.err == nil && r.Reason == "":
			reasons = append(reasons, "host "+r.name+" runs a version that cannot add or remove databases in a reload; upgrade it first")
		case r.err == nil:
			reasons = append(reasons, "host "+r.name+": "+r.Reason)
		case isRunning || hasBackendOn(added, r.name):
			reasons = append(reasons, fmt.Sprintf("host %s is unreachable: %v", r.name, r.err))
		}
	}
	if reasons != nil {
		return refuseReload("nothing was changed: %s", strings.Join(reasons, "; "))
	}
	return nil
}

func hasBackendOn(cfg *config.Config, host string) bool {
	return slices.ContainsFunc(cfg.Storages, func(v config.Storage) bool {
		return slices.ContainsFunc(mirrorNamed(cfg, v.Name).Members, func(b config.Storage) bool { return b.Host == host })
	})
}

// askAll returns the replies of all hosts to p, including this one.
func (c *changer) askAll(ctx context.Context, p proposal) []reply {
	own := reply{name: c.name}
	c.answerProposal(ctx, p, &own.answer)
	others := c.peers.putToOthers(ctx, question{Kind: askDatabases, Databases: &p}, proposalTimeout, func(reply) bool { return false })
	return append(others, own)
}

// answerProposal completes the answer to askDatabases. It changes only what this host exports.
func (h *host) answerProposal(ctx context.Context, p proposal, a *answer) {
	if err := h.prepareFor(ctx, p); err != nil {
		a.Reason = fmt.Sprintf("%.*s", maxFindingLength, err)
	} else {
		a.Accepted = true
	}
}

func (h *host) prepareFor(ctx context.Context, p proposal) error {
	if len(p.Withdraw) > 0 {
		h.exports.mu.Lock()
		defer h.exports.mu.Unlock()
		unused := slices.DeleteFunc(slices.Clone(p.Withdraw), func(name string) bool { return mirrorNamed(h.cfg.Load(), name) != nil })
		h.withdrawLocked(unused)
		return h.exports.awaitClosedLocked(ctx, unused)
	}
	digest, want := fileDigest, p.File
	if h.runner.Me().NeverLeads {
		digest, want = sortedDigest, p.Mirrors
	}
	file, err := h.loadDatabases(func(cfg *config.Config) bool { return digest(cfg) == want })
	if err != nil || !p.Export {
		return err
	}
	h.exports.mu.Lock()
	defer h.exports.mu.Unlock()
	return h.exportAddedLocked(ctx, file)
}

// loadDatabases returns this host's file, if that is the leader's and needs no restart.
func (h *host) loadDatabases(isLeaders func(*config.Config) bool) (*config.Config, error) {
	have := h.cfg.Load()
	file, err := h.Load()
	if err != nil {
		return nil, err
	}
	if file.Cluster == nil {
		return nil, errors.New("its file has no <cluster> section")
	}
	cfg, err := file.Following(config.Agreed(have.Cluster))
	if err != nil {
		return nil, err
	}
	if !isLeaders(cfg) {
		return nil, errors.New("its file differs from the leader's; install the same file on all hosts")
	}
	if c := changedDatabases(have, cfg); needsRestart(withoutStorages(have, c.removed), withoutStorages(cfg, c.added)) {
		return nil, errors.New("its file has another change, which requires a restart")
	}
	return file.Trusting(noBackends), h.checkOwnFiles(file)
}

// switchTerm is steps 2 and 3. cfg is file with the agreed configuration.
func (c *changer) switchTerm(ctx context.Context, file, cfg *config.Config, change databaseChange) error {
	if len(change.added) > 0 {
		err := c.fill(c.withDisks(hostaddr.With(ctx, &c.addresses)), cfg)
		if ctx.Err() != nil {
			return refuseReload("no database was added, because the term has ended or the reload has stalled; repeat it")
		} else if err != nil {
			return notAdded(explainReuse(ctx, c.tenure, err))
		}
		if err := c.checkNextTerm(ctx, change); err != nil { // hours may have passed
			return err
		}
	}
	if err := c.tenure.Repeat(ctx, func() { c.next.Store(file) }); err != nil {
		return refuseReload("nothing was changed: %v", err)
	}
	return nil
}

// fill makes the first start of the mirrors of cfg that are not served, and closes them when they are optimal. Otherwise
// the loss of one host could keep the next term from opening them, and so from serving any database.
func (c *changer) fill(ctx context.Context, cfg *config.Config) error {
	defer progress.Start(ctx, "opening the added databases").End()
	if err := c.checkMember(cfg); err != nil { // the agreed configuration may remember other backends
		return &running.StorageError{Name: mirrorsOnlyIn(cfg, c.cfg.Load())[0], Err: err}
	}
	env := c.startEnv(ctx, cfg, c.tenure)
	env.served, env.refounded = mirrorNames(c.cfg.Load()), false
	env.origins = make(map[string]opening.Origin)
	if err := c.prepareStart(ctx, env); err != nil {
		return err
	}
	apart, err := c.opened.OpenApart(ctx, cfg, c.exporters(), c.logger, env.start())
	if err != nil {
		return err
	}
	isMissing := func(b raidstorage.BackendStatus) bool {
		return b.State == raidstorage.StateFailed || b.Role == raidstorage.RoleFull && b.State != raidstorage.StateInSync
	}
	return errors.Join(awaitBackends(ctx, apart, isMissing), apart.Close())
}

// useDatabases puts a file with other mirrors into effect, unless this host has begun a term.
func (h *host) useDatabases(ctx context.Context, file *config.Config) {
	h.exports.mu.Lock()
	defer h.exports.mu.Unlock()
	change := changedDatabases(h.cfg.Load(), file)
	if err := h.exportAddedLocked(ctx, file); err != nil {
		h.logger.Warn("cannot serve the leader's databases", "err", err)
		return
	}
	storages := h.gatewayStorages(file, change.added)
	h.fileMu.Lock()
	defer h.fileMu.Unlock()
	if h.turns.term.Load() != nil {
		return
	}
	h.useFileLocked(file)
	h.exports.serveLocked(file)
	h.gateway.SetStorages(storages)
	h.withdrawLocked(mirrorsOnlyIn(h.exported().all, file))
	if h.api != nil {
		controlOf(h.api).SetStateDirs(stateDirs(file))
	}
	cmdline.SetSeveral(h.logger, len(file.Storages) > 1)
	h.logger.Info("serving other databases", "storages", mirrorNames(file))
}

// followDatabases is step 4. The last leader may be dead, and this host can succeed it only with its digest (rule H13).
func (h *host) followDatabases(ctx context.Context) {
	last := h.runner.LastLeader()
	isLeaders := func(cfg *config.Config) bool { return sortedDigest(cfg) == last.SortedConfig }
	if last.Name == "" || last.Name == h.name || isLeaders(h.cfg.Load()) {
		return
	}
	if file, err := h.loadDatabases(isLeaders); err == nil && !changedDatabases(h.cfg.Load(), file).isEmpty() {
		h.useDatabases(ctx, file)
	}
}

// removalByRestarts returns this host's file if it only removes mirrors, and all other running hosts have restarted with
// it. They no longer export those mirrors, and cannot lead with their digest, so no host would serve. Otherwise it returns nil.
// A witness with another file does not count, because it neither exports nor leads, and follows the next leader.
// failed names the mirrors that did not start. Their removal must be the remedy, so there must be some, and none may remain.
func (h *host) removalByRestarts(failed []string) *config.Config {
	others := slices.DeleteFunc(slices.Clone(h.runner.Status().Hosts), func(v cluster.Host) bool { return v.Name == h.name })
	own := sortedDigest(h.cfg.Load())
	if !slices.ContainsFunc(others, func(v cluster.Host) bool { return v.SortedConfig != own }) {
		return nil // the usual case, which must not wait for the disk with the file
	}
	file, err := h.loadDatabases(func(cfg *config.Config) bool {
		digest := sortedDigest(cfg)
		hasFile := func(v cluster.Host) bool { return v.SortedConfig == digest }
		objects := func(v cluster.Host) bool {
			isWitness := v.NeverLeads && len(v.Lends) == 0
			return !hasFile(v) && !isWitness
		}
		return slices.ContainsFunc(others, hasFile) && !slices.ContainsFunc(others, objects)
	})
	if err != nil {
		return nil
	}
	added := changedDatabases(h.cfg.Load(), file).added
	remains := func(name string) bool { return mirrorNamed(file, name) != nil }
	if len(added) > 0 || len(failed) == 0 || slices.ContainsFunc(failed, remains) {
		return nil
	}
	return file
}

// awaitNextTerm implements [cluster.PendingError] after step 3.
func (c *changer) awaitNextTerm(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, c.Started.TakeOverPatience())
	defer cancel()
	names := mirrorNames(c.next.Load())
	for {
		st, s := c.runner.Status(), c.service.Load()
		switch {
		case s != nil && s.tenure != c.tenure && slices.Equal(s.storageNames(), names):
			c.awaitFollowers(ctx)
			return nil
		case s != nil && s.tenure != c.tenure, st.Leader.Term > c.tenure.Number() && st.Leader.Name != c.name:
			return fmt.Errorf("host %s has taken over during the change; repeat the reload", st.Leader.Name)
		case st.LeadFailed:
			return errors.New("the change was accepted, but the next term has failed: " + st.Reason)
		}
		if backoff.Sleep(ctx, backendPoll) != nil {
			return errors.New("the change was accepted, but no host serves clients yet; see zeoraid status")
		}
	}
}

// awaitFollowers waits until the running hosts have this one's databases. The status names those that take too long.
func (h *host) awaitFollowers(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, followTimeout)
	defer cancel()
	me := h.runner.Me()
	poll(ctx, backendPoll, func() {
		if !slices.ContainsFunc(h.runner.Status().Hosts, func(v cluster.Host) bool { return !v.SameConfig(me) }) {
			cancel()
		}
	})
}
