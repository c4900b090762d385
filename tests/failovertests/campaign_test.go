//go:build interop && linux

package failovertests

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// TestRandomFaultsKeepTheContract accumulates random faults, powers off the leader, and heals the site.
// Odd seeds have a witness, and even seeds three backends. Two of three histories also add or remove a database.
func TestRandomFaultsKeepTheContract(t *testing.T) {
	t.Parallel()
	count, first := seeded.Histories(t, "RAIDSTORAGE_FAILOVER_HISTORIES", 2)
	if seed, ok := seeded.Env(t, "RAIDSTORAGE_SEED"); ok {
		count, first = 1, seed
	}
	for seed := first; seed < first+count; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Logf("RAIDSTORAGE_SEED=%d", seed)
			plan := guestPlan(seed % uint64(guestPlans))
			h := history{site: newSite(t, siteOptions{threeBackends: seed%2 == 0, guest: plan != noGuest}), plan: plan}
			h.random, h.changes = rand.New(rand.NewPCG(seed, 0)), rand.New(rand.NewPCG(seed, 1))
			h.run()
		})
	}
}

// history is one run of the campaign.
type history struct {
	*site
	random  *rand.Rand
	plan    guestPlan
	changes *rand.Rand // decides about the guest database
	cast    []*host    // ordered by initial role, so that a seed does not depend on the first election
	victim  *host      // of the last fault
	synced  []*host    // the hosts whose backends count as in sync
}

func pick[T any](random *rand.Rand, choices ...T) T { return choices[random.IntN(len(choices))] }

func (h *history) run() {
	for _, host := range h.hosts {
		host.snapshot()
	}
	if h.plan != noGuest && pick(h.changes, false, true) { // the later change then adds it
		testutil.Must(h.t, h.setGuest(false))
		h.completeChange()
	}
	leader, standby, third := h.roles()
	if pick(h.random, false, true) { // the snapshots then have an old term
		h.switchover(standby)
		leader, standby = standby, leader
	}
	h.cast, h.victim = []*host{leader, standby, third}, leader
	pick(h.random, h.cast...).leadRaft()

	faults := []func(){h.isolateHost, h.cutLink, h.delayHost, h.failDNS, h.fillDisk, h.revertHost, h.losePower}
	order := h.random.Perm(len(faults))[:pick(h.random, 1, 2, 2, 3, 3)]
	if h.plan == guestAmongFaults {
		order = slices.Insert(order, h.changes.IntN(len(order)+1), len(faults))
		faults = append(faults, h.toggleGuest)
	}
	for i, kind := range order {
		// Faults on different hosts mostly leave no majority, so prefer the same host.
		h.victim = pick(h.random, h.victim, h.victim, leader, standby, third)
		period := pick(h.random, contractTime/3, contractTime)
		if i == len(order)-1 {
			period = contractTime
		}
		h.observe()
		faults[kind]()
		h.expectCommits(h.coveredClients(h.synced), period)
	}
	h.loseLeader()
	if h.plan != noGuest {
		h.heal()
		h.completeChange()
	}
	h.expectRecovery()
}

// observe updates the in-sync backends, and returns the leader or nil.
func (h *history) observe() *host {
	leader, st := h.leader()
	h.synced = h.inSync(st)
	h.step("leader %v, term %d, in sync %v, no_failover %q", leader, st.Cluster.Term, h.synced, st.Cluster.NoFailover)
	return leader
}

// peerOfVictim picks another host.
func (h *history) peerOfVictim() *host {
	return pick(h.random, filter(h.cast, func(other *host) bool { return other != h.victim })...)
}

func (h *history) isolateHost() {
	v := h.victim
	pick(h.random,
		func() { v.cutFrom(v.peers()...) },
		func() { v.partition() },
		func() { v.partition(v.nearClients()...) },
		func() { v.cutTowards(v.peers()...) },
		func() {
			for _, peer := range v.peers() {
				peer.cutTowards(v)
			}
		},
	)()
}

func (h *history) cutLink() {
	pick(h.random, h.victim.cutFrom, h.victim.cutTowards)(h.peerOfVictim())
}

func (h *history) delayHost() {
	if witness := h.cast[2]; witness.backend == "" {
		witness.delay(pick(h.random, supportedRoundTrip/2, supportedRoundTrip, supportedRoundTrip, excessiveRoundTrip))
	} else {
		h.victim.delay(pick(h.random, 10*time.Millisecond, 50*time.Millisecond))
	}
}

func (h *history) failDNS() {
	h.setDNS(pick(h.random, dnsSilent, dnsServfail, dnsNXDomain))
	if pick(h.random, false, true) && h.victim.running() {
		h.victim.stop()
		h.startVictim()
	}
}

func (h *history) fillDisk() { h.victim.fillDisk() }

// revertHost reverts the victim, unless it may have the only copy of a commit or of a write to etcd.
func (h *history) revertHost() {
	if !h.isQuorum(h.victim.peers(), h.synced) {
		h.step("%s is not reverted, because the other hosts are no quorum", h.victim)
		return
	}
	h.victim.revert()
	testutil.Must(h.t, h.victim.installFile())
	h.startVictim()
}

func (h *history) losePower() {
	h.victim.powerOff()
	if pick(h.random, false, true) {
		h.startVictim()
	}
}

// startVictim starts the victim, whose backends may have been dropped unless commits need them.
func (h *history) startVictim() {
	h.victim.start()
	if len(h.synced) == len(h.replicas()) {
		h.synced = filter(h.synced, func(other *host) bool { return other != h.victim })
	}
}

// loseLeader powers off the leader. Commits must resume if the model requires it, or if the leader
// gave no warning.
func (h *history) loseLeader() {
	leader := h.observe()
	if leader == nil {
		for _, host := range filter(h.hosts, (*host).running) {
			if line, err := host.statusLine(); err == nil {
				h.t.Fatalf("no host leads, but host %s reports no problem: %s", host, line)
			}
		}
		return
	}
	unwarned := leader.checkWarning(true)
	if h.plan == guestWhileLeaderIsLost {
		defer h.interruptChange(leader, h.changes)()
	}
	leader.powerOff()
	if covered := h.coveredClients(h.synced); len(covered) > 0 {
		h.expectCommits(covered, 0)
		return
	}
	timeout := contractTime // lets a wrong takeover happen, which the audit would find
	if unwarned != nil {
		timeout = h.limit()
	}
	lost := time.Now()
	stalled := h.poll(timeout, func() (err error) {
		for _, host := range h.replicas() {
			if err = allCommittedSince(host.nearClients(), lost); err == nil {
				break
			}
		}
		return err
	})
	h.step("warned: %t, commits resumed: %t", unwarned == nil, stalled == nil)
	if stalled != nil && unwarned != nil {
		h.t.Fatalf("no failover within %v, and no warning beforehand: %v\n%v", timeout, unwarned, stalled)
	}
}
