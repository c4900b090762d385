package daemon

// A host that starts may be a copy of a machine. It is admitted to the election only when nothing suggests
// that (rule H22). Until then it reads etcd, but sends no heartbeat, takes no lock and forwards no request.
//
//	1. It asks the hosts of its configuration for its standing (peers.go). A leader's confirmation is final.
//	   Otherwise no host may object, and its own address must lead to it.
//	2. It compares its configuration with the hosts that are running according to etcd, which finds the
//	   originals of a cluster whose addresses were all changed, and with the last leader, in case they are down.
//
// Silent hosts do not object, because a cluster must start without them. Admission lasts as long as the
// process, so that no outage can revoke it. The leader decides for itself whose clients it serves.
//
// While all originals are down, a copy therefore passes if its file still has the last leader's address, and its
// own address leads to it. It can then use their external etcd. If it resolves the original's DNS name to itself,
// it also starts the original's etcd member. The copy must then be stopped, and the original's member data replaced.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/setup/diagnosis"
)

const (
	admissionInterval = time.Second
	// firstAnswerWait is how long the first heartbeat waits for step 1, instead of being skipped.
	firstAnswerWait = 500 * time.Millisecond
	// rivalTimeout exceeds the time for which etcd lists a host that has stopped, apart from its lease.
	rivalTimeout = 10 * time.Second
)

const admissionPending = "this host has not yet confirmed that it is a member of the cluster"

// objection is why a host is not admitted. The zero value is none.
type objection struct {
	reason string
	kind   objectionKind
}

type objectionKind int

const (
	misplaced   objectionKind = iota // its address is in doubt
	unreachable                      // the hosts that it reaches find nothing at its address
	rival                            // another process runs in its place
	moved                            // the last leader had another address; only a forced takeover overrules that
)

// admission decides whether this host may take part in the cluster.
type admission struct {
	h     *host
	asked chan struct{} // closed when step 1 has run once

	forced atomic.Bool // an operator has asked this host to lead

	mu         sync.Mutex // guards the fields below
	askedAt    time.Time  // when the last step 1 began
	etcdDown   bool       // the last step 2 could not read etcd
	etcdBack   time.Time  // when it last could again
	replies    []reply    // of the last step 1
	ports      objection  // from step 1
	etcd       objection  // from step 2
	rivalSince time.Time  // since when an objection has had a rival, or zero
	// outlived is the objection of a rival that has run for long. It stays, or the copy would take over
	// at the next restart of the original.
	outlived string
	admitted bool
}

func newAdmission(h *host) *admission {
	a := &admission{h: h, asked: make(chan struct{})}
	a.forced.Store(h.Started.Trusts())
	return a
}

func confirms(r reply) bool          { return r.Standing == standingMember }
func confirmedByLeader(r reply) bool { return r.Leads && confirms(r) }

// run repeats step 1 while its result may change, until ctx is done.
func (a *admission) run(ctx context.Context) {
	a.askHosts(ctx)
	close(a.asked)
	for backoff.Sleep(ctx, admissionInterval) == nil {
		if !a.isAdmitted() || a.unlistedByLeader() != "" {
			a.askHosts(ctx)
		}
	}
}

// askHosts is step 1.
func (a *admission) askHosts(ctx context.Context) {
	began := time.Now()
	var own objection
	var group sync.WaitGroup
	ownCtx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	group.Go(func() { own = a.checkOwnAddress(ownCtx) })
	replies := a.h.peers.askOthers(ctx, askStanding, askTimeout, confirmedByLeader)
	confirmed := slices.ContainsFunc(replies, confirmedByLeader)
	if confirmed {
		cancel()
	}
	group.Wait()
	found := own
	// Not every machine can connect to its own advertised address.
	reached := slices.ContainsFunc(replies, confirms)
	if confirmed || own.kind != rival && reached {
		found = objection{}
	}
	for _, r := range replies {
		switch {
		case confirmed || found.kind == rival:
		case r.Standing == standingCopy:
			found = objection{r.Reason, rival}
		case r.Standing == standingElsewhere:
			found = objection{r.Reason, misplaced}
		case r.Standing == standingUnreachable && !reached && found.reason == "":
			// A copy that resolves the original's name to itself passes its own check.
			found = objection{r.Reason + "; check the address and the firewall; " + hintCopy, unreachable}
		}
	}
	a.update(func() {
		a.askedAt, a.replies, a.ports = began, replies, found
		if confirmed {
			a.outlived = ""
		}
		if found.reason != "" {
			a.etcd = objection{} // it will not be checked again for now
		}
	})
}

// checkOwnAddress returns an objection unless this host's address leads to this process.
func (a *admission) checkOwnAddress(ctx context.Context) objection {
	self := a.h.peers.self
	if a.h.Started.Cluster.ListenAddress == nil { // it has bound that address
		return objection{}
	}
	switch there, err := a.h.peers.ask(ctx, self.Address, askProcess); {
	case err == nil && there.From == self:
		return objection{}
	case err == nil:
		return objection{anotherServer(self.Host, self.Address), rival}
	}
	return objection{reason: fmt.Sprintf("the address of host %s does not lead to this machine; check -host, the address and the firewall", self.Host)}
}

// checkRunning is step 2. Hosts may know each other under different addresses, so a process that has
// answered at the expected one counts as running there.
func (a *admission) checkRunning(running []cluster.Host, replies []reply) objection {
	answered := func(also func(reply) bool) bool {
		return slices.ContainsFunc(replies, func(r reply) bool {
			return r.err == nil && also(r) &&
				slices.ContainsFunc(running, func(v cluster.Host) bool { return v.Name == r.name && v.Run == r.From.Run })
		})
	}
	if answered(confirms) {
		return objection{}
	}
	c := a.h.ownCluster()
	// The hosts of an agreed configuration may have moved since, while this one has not.
	listed, joined := hostAddresses(c), config.Agreed(c).InForce() || answered(func(reply) bool { return true })
	for _, v := range running {
		if startedAt(v) == "" || listed[v.Name] == "" || joined && v.Name != a.h.name {
			continue
		}
		if address := startedAt(v); address != listed[v.Name] {
			return objection{fmt.Sprintf("etcd lists host %s as running at %s, not at %s; if this machine is a copy, "+
				"give it an etcd of its own, and otherwise stop that host or correct the file", v.Name, address, listed[v.Name]), rival}
		}
	}
	return objection{}
}

// checkLast completes step 2 while there is no leader. An external etcd is all that a copy of a whole cluster
// shares with the original. An embedded one has rule J7.
func (a *admission) checkLast(last cluster.Host, replies []reply) objection {
	was, now := startedAt(last), hostAddresses(a.h.ownCluster())[last.Name]
	if was == "" || now == "" || was == now || a.forced.Load() || a.h.Started.Cluster.Embedded() ||
		slices.ContainsFunc(replies, func(r reply) bool { return r.name == last.Name && r.From.Address == was }) {
		return objection{}
	}
	return objection{fmt.Sprintf("the last leader in etcd was host %s at %s, not at %s; if this machine is a copy, "+
		"give it an etcd of its own, and if the hosts have moved, force one to lead", last.Name, was, now), moved}
}

// startedAt returns the address that v has in its own file, or "" if it does not announce that.
func startedAt(v cluster.Host) string {
	if len(v.Provides) == 0 {
		return ""
	}
	return strings.TrimPrefix(v.Provides[0], "address ")
}

// readEtcd returns the hosts that are running, and the last leader if there is no current one.
func (a *admission) readEtcd(ctx context.Context) (running []cluster.Host, last cluster.Leader, err error) {
	if running, err = a.h.election.Hosts(ctx); err != nil {
		return nil, last, err
	}
	leader, err := a.h.election.Leader(ctx)
	if err == nil && leader.Name == "" {
		last, err = a.h.election.Last(ctx)
	}
	return append(running, leader.Host), last, err
}

// admit runs step 2 if step 1 has succeeded, and reports whether this host is admitted. It waits for the
// first result of step 1 no longer than patience.
func (a *admission) admit(ctx context.Context, patience time.Duration) (bool, error) {
	if a.isAdmitted() {
		return true, nil
	}
	select {
	case <-a.asked:
	case <-time.After(patience):
		return false, nil
	case <-ctx.Done():
		return false, ctx.Err()
	}
	running, last, err := a.readEtcd(ctx)
	a.update(func() {
		if a.etcdDown && err == nil {
			a.etcdBack = time.Now()
		}
		a.etcdDown = err != nil
		// Hosts that were silent may have returned with etcd, so they are asked once more.
		current := a.askedAt.After(a.etcdBack) || slices.ContainsFunc(a.replies, confirms)
		if err == nil && current && a.ports.reason == "" && !a.admitted {
			a.etcd = cmp.Or(a.checkRunning(running, a.replies), a.checkLast(last.Host, a.replies))
			a.admitted = a.etcd.reason == "" && a.outlived == ""
		}
	})
	return a.isAdmitted(), err
}

// update runs change with the lock held, and logs its effect.
func (a *admission) update(change func()) {
	a.mu.Lock()
	defer a.mu.Unlock()
	before := a.objectionLocked()
	change()
	switch now := cmp.Or(a.ports, a.etcd); {
	case now.kind != rival || a.admitted:
		a.rivalSince = time.Time{}
	case a.rivalSince.IsZero():
		a.rivalSince = time.Now()
	case time.Since(a.rivalSince) > rivalTimeout+a.h.Started.Cluster.Lease:
		a.outlived = "this host may be a copy, because another server ran in its place; if that one has stopped for good, restart this host"
	}
	if now := a.objectionLocked(); now != before && now != "" {
		a.h.logger.Warn("this host stays out of the cluster", "reason", now)
	}
}

func (a *admission) isAdmitted() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.admitted
}

// objection returns why this host is not admitted. It returns "" while that is undecided.
func (a *admission) objection() string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.objectionLocked()
}

func (a *admission) objectionLocked() string {
	if a.admitted {
		return ""
	}
	return cmp.Or(a.ports.reason, a.etcd.reason, a.outlived)
}

// yieldsToForce reports whether a forced takeover overrules the objection.
func (a *admission) yieldsToForce() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.etcd.kind == moved && a.outlived == ""
}

func (a *admission) hasAsked() bool {
	select {
	case <-a.asked:
		return true
	default:
		return false
	}
}

// mayDial reports whether the gateway may look for the leader. It does not wait for etcd.
func (a *admission) mayDial() bool { return a.hasAsked() && a.objection() == "" }

// barsMember returns why no etcd member may be started, or "". The member's own check passes on a copy that
// resolves the original's name to itself.
func (a *admission) barsMember() string {
	if !a.hasAsked() {
		return admissionPending
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	// Other objections may come from a host that needs this member's vote to catch up.
	if a.ports.kind == rival || a.ports.kind == unreachable {
		return a.ports.reason
	}
	return a.outlived
}

// unlistedByLeader returns the reason if the leader's file omits this host, or "".
func (a *admission) unlistedByLeader() string {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, r := range a.replies {
		if r.Leads && r.Standing == standingUnlisted {
			return r.Reason
		}
	}
	return ""
}

// amend returns st as the admin API must see it. That forwards requests only in the role of a standby, and
// refuses a forced takeover after an error.
func (a *admission) amend(st cluster.Status) cluster.Status {
	if reason := a.objection(); reason != "" {
		st.Role, st.Reason, st.Leader = cluster.NoLeader, reason, cluster.Leader{}
		if !a.yieldsToForce() {
			st.Err = reason
		}
		return st
	}
	outside := cmp.Or(a.h.unlisted(a.h.cfg.Load()), a.unlistedByLeader())
	if outside == "" && !a.isAdmitted() {
		outside = admissionPending
	}
	if outside != "" && st.Role == cluster.StandsBy {
		st.Role, st.Reason = cluster.NoLeader, outside
	}
	return st
}

// Force implements [admin.ClusterMember].
func (h *host) Force() {
	h.admission.forced.Store(true)
	h.runner.Force()
}

// ForceAfter implements [admin.DelayedForcer].
func (h *host) ForceAfter(term uint64) {
	h.admission.forced.Store(true)
	h.runner.ForceAfter(term)
}

// admittedElection is a leader lock that a host changes only once it is admitted.
type admittedElection struct {
	cluster.Election
	a *admission
}

// Attend implements [cluster.Election]. It returns nil for a skipped heartbeat, because the host must still
// read the term and the agreed configuration.
func (s admittedElection) Attend(ctx context.Context, host cluster.Host) error {
	if ok, err := s.a.admit(ctx, firstAnswerWait); !ok {
		return err
	}
	return s.Election.Attend(ctx, host)
}

// Wait implements [cluster.Election].
func (s admittedElection) Wait(ctx context.Context) error {
	for s.a.objection() != "" {
		if err := backoff.Sleep(ctx, hostPollInterval); err != nil {
			return err
		}
	}
	return s.Election.Wait(ctx)
}

// Take implements [cluster.Election]. It fails even for a forced takeover, unless the hosts have moved.
func (s admittedElection) Take(ctx context.Context, host cluster.Host, after uint64) (cluster.Term, error) {
	if ok, err := s.a.admit(ctx, 2*askTimeout); !ok {
		return nil, cmp.Or(err, errors.New(cmp.Or(s.a.objection(), admissionPending)))
	}
	if bidder := s.a.h.standsBackFor(); bidder != "" {
		return nil, &cluster.TakenError{Leader: cluster.Leader{Host: cluster.Host{Name: bidder}}}
	}
	return s.Election.Take(ctx, host, after)
}

// Warning implements [cluster.Warner].
func (s admittedElection) Warning(ctx context.Context) (report diagnosis.Report, err error) {
	if w, ok := s.Election.(cluster.Warner); ok {
		report, err = w.Warning(ctx)
	}
	return diagnosis.Join(report, diagnosis.Report{Text: s.a.h.nameWarning()}), err
}
