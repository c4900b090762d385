package member

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// result is the outcome of probing one host.
type result struct {
	host   host
	answer       // valid if err is nil
	err    error // why the host did not answer
}

// view is what a process knows when it decides.
type view struct {
	me        answer
	address   string
	own       result   // the probe of its own address
	others    []result // of every other address in its configuration
	claimed   string   // the result of processes when this host began to claim
	restoring bool     // see Cluster
}

// action is the next step of a process that runs no member.
type action int

const (
	wait   action = iota
	start         // the member whose data it has
	join          // the store of decision.via, as a new member
	claim         // announce that it is about to found a store
	found         // a new store
	adopt         // decision.store as its own, and decide again
	refuse        // -refound, and decide again
)

type decision struct {
	action action
	store  store    // for adopt, and the generation for found
	via    []string // for join: the addresses of members that list this host
	reason string   // for wait and refuse: the cause and the way out
	retire bool     // for wait: the member must never start again
}

func waiting(format string, args ...any) decision {
	return decision{reason: fmt.Sprintf(format, args...)}
}

// peers returns the hosts whose answers satisfy f.
func (v view) peers(f func(answer) bool) (all []result) {
	for _, r := range v.others {
		if r.err == nil && f(r.answer) {
			all = append(all, r)
		}
	}
	return all
}

// quorate returns the hosts that have a quorum: in this host's store if it has one, else in any.
func (v view) quorate() []result {
	return v.peers(func(a answer) bool { return a.hasQuorum() && (v.me.Store.ID == "" || a.Store == v.me.Store) })
}

// successors returns the hosts whose store has replaced that of this host.
func (v view) successors() []result {
	return v.peers(func(a answer) bool { return v.me.Store.ID != "" && a.Store.Generation > v.me.Store.Generation })
}

// superseded reports whether a later store has a leader, while no other host has a quorum in this one. Its
// members must then retire, or they would elect another leader once the later store misses a probe.
func (v view) superseded() bool {
	return len(v.quorate()) == 0 && slices.ContainsFunc(v.successors(), func(r result) bool { return !r.Closed })
}

// decide returns the next step. It has no side effects.
func (v view) decide() decision {
	if reason := v.misplaced(); reason != "" {
		return waiting("%s", reason)
	}
	if v.me.Refound {
		return v.decideRefound()
	}
	quorate := v.quorate()
	for _, r := range quorate {
		if listed, ok := r.Hosts[v.me.Name]; ok && listed != v.address {
			return waiting("host %s knows this host at %s, not at %s; if it has moved, run zeoraid reload, and otherwise stop this copy",
				r.host.Name, listed, v.address)
		}
	}
	if v.me.Store.ID == "" {
		return v.decideEmpty()
	}
	if later := v.successors(); len(later) > 0 && len(quorate) == 0 {
		d := waiting("%s", replacedBy(later[0].host.Name))
		d.retire = v.me.Member != 0 && v.superseded()
		return d
	}
	if claiming := v.peers(func(a answer) bool { return a.Claims }); len(claiming) > 0 && len(quorate) == 0 {
		return waiting("host %s is about to replace this host's store with -refound", claiming[0].host.Name)
	}
	if v.me.Member != 0 && (len(quorate) == 0 || quorate[0].lists(v.me.Member)) {
		return decision{action: start}
	}
	d := decision{action: join}
	for _, r := range quorate {
		if r.Hosts[v.me.Name] == v.address {
			d.via = append(d.via, r.host.Address)
		}
	}
	switch {
	case len(quorate) == 0:
		d.action, d.reason = wait, v.noQuorum()
	case len(d.via) == 0:
		d.action, d.reason = wait, "the cluster does not list this host; to add it, install the new file and run zeoraid reload on the leader"
	}
	return d
}

// misplaced returns why this process may be a copy of another host, or "" (rule J7). Where a machine
// cannot connect to its own advertised address, another host confirms it.
func (v view) misplaced() string {
	confirmed := func(a answer) bool { return a.Sees[v.address] == v.me.Process }
	switch {
	case v.own.err == nil && v.own.Process != v.me.Process:
		return fmt.Sprintf("another server answers at %s, the address of host %s; if this machine is a copy of that host, "+
			"give it its own name and address, and delete its state directory and backends", v.address, v.me.Name)
	case v.own.err != nil && len(v.peers(confirmed)) == 0:
		return fmt.Sprintf("the address of host %s does not lead to this machine: %v; check -host, the address and the firewall", v.me.Name, v.own.err)
	}
	return ""
}

// decideEmpty decides for a host that belongs to no store (rules J1 and J2).
func (v view) decideEmpty() decision {
	if quorate := v.quorate(); len(quorate) > 0 {
		first := quorate[0]
		if i := slices.IndexFunc(quorate, func(r result) bool { return r.Store != first.Store }); i >= 0 {
			return waiting("%s", twoStores(first.host.Name, quorate[i].host.Name))
		}
		if !v.restoring && !slices.ContainsFunc(quorate, func(r result) bool { return !r.Closed }) {
			return waiting("host %s has a new store, which admits empty hosts once it has a leader; run zeoraid switchover -force on a host that has the database",
				first.host.Name)
		}
		return decision{action: adopt, store: first.Store}
	}
	if len(v.peers(func(a answer) bool { return a.Store.ID != "" })) > 0 {
		return waiting("%s", v.noQuorum())
	}
	if silent := v.silent(); silent != "" {
		return waiting("the first start waits for all hosts: %s", silent)
	}
	if differing := v.peers(func(a answer) bool { return !maps.Equal(a.Hosts, v.me.Hosts) }); len(differing) > 0 {
		return waiting("host %s lists other hosts than this one; install the same configuration file on all hosts", differing[0].host.Name)
	}
	if founder := slices.Min(slices.Collect(maps.Keys(v.me.Hosts))); founder != v.me.Name {
		return waiting("waiting for host %s to found the store", founder)
	}
	return v.confirm(store{})
}

// decideRefound decides for a host that was started with -refound (rule J4).
func (v view) decideRefound() decision {
	if quorate := v.quorate(); len(quorate) > 0 {
		return decision{action: refuse, reason: "host " + quorate[0].host.Name + " has a quorum"}
	}
	if v.me.Store.ID == "" { // it would lead without being forced, in terms that the survivors have seen (rule J5)
		return decision{action: refuse, reason: "this host has no store to replace; the flag is for hosts that have kept their state directory"}
	}
	rivals := v.peers(func(a answer) bool { return a.hasQuorum() && a.Store.Generation == v.me.Store.Generation })
	if later := append(v.successors(), rivals...); len(later) > 0 {
		newest := slices.MaxFunc(later, func(a, b result) int { return a.Store.Generation - b.Store.Generation })
		return decision{action: adopt, store: newest.Store}
	}
	members := make(map[store]int)
	for _, r := range append(v.peers(func(answer) bool { return true }), result{answer: v.me}) {
		if r.Member != 0 {
			if members[r.Store]++; members[r.Store] > len(v.me.Hosts)/2 {
				return decision{action: refuse, reason: "most hosts still have their member data"}
			}
		}
	}
	// Such a host may still serve clients.
	if old := v.peers(func(a answer) bool { return a.Store.ID != "" && !a.Refound }); len(old) > 0 {
		return waiting("-refound: host %s still uses the old store; restart it with -refound too", old[0].host.Name)
	}
	next := store{Generation: v.me.Store.Generation + 1}
	for _, r := range v.peers(func(a answer) bool { return a.Refound && a.Store.ID != "" }) {
		if r.host.Name < v.me.Name || r.Claims {
			return waiting("-refound: waiting for host %s to found the store", r.host.Name)
		}
		next.Generation = max(next.Generation, r.Store.Generation+1)
	}
	return v.confirm(next)
}

// confirm founds s only if the same processes have led to that decision before. No process loses its
// store, so all were then in that state at one moment, and have since been able to see the claim.
func (v view) confirm(s store) decision {
	if v.me.Claims && v.claimed == v.processes() {
		return decision{action: found, store: s}
	}
	return decision{action: claim}
}

// processes identifies the processes that have answered.
func (v view) processes() string {
	var all []string
	for _, r := range v.others {
		all = append(all, r.Process)
	}
	return strings.Join(all, " ")
}

// silent lists the hosts that did not answer, with the causes.
func (v view) silent() string {
	var all []string
	for _, r := range v.others {
		if r.err != nil {
			all = append(all, fmt.Sprintf("host %s: %v", r.host.Name, r.err))
		}
	}
	return strings.Join(all, "; ")
}

// emptyMajorityWarning returns the way out if too many hosts have started without data to leave a quorum, or "".
func (v view) emptyMajorityWarning() string {
	var names []string
	for _, r := range v.peers(func(a answer) bool { return a.Store.ID == "" }) {
		names = append(names, r.host.Name)
	}
	if n := len(v.me.Hosts); n-len(names) > n/2 {
		return ""
	}
	return "too many hosts have no member data (" + strings.Join(names, ", ") + "); mount their disks or, if the data is lost for good, " + runRestore + "a surviving host"
}

func (v view) noQuorum() string {
	if text := v.revertedWarning(); text != "" {
		return text
	}
	text := "this host has no member data, and the other hosts have no quorum to admit it"
	if silent := v.silent(); silent != "" {
		text += " (" + silent + ")"
	}
	return text + "; start the missing hosts or, if most have lost their data for good, " + runRestore + "a surviving host" +
		" (if there is no database yet, restart the survivors with -refound)"
}

func replacedBy(name string) string {
	return "host " + name + " has replaced this host's store with -refound; if that was a mistake and it has not led, stop it and rename the directory " + dataName +
		" in its state directory; to join the new store, " + runRestore + "this host; a backend with commits that the new leader lacks keeps them, and is reported as diverged"
}

// rival returns why this host must not become the leader, or "": a store that is in use has a quorum
// next to its own, which only an operator can resolve (rule J8). A host with -adopt also comes first, because
// the others would hold the lock in turn while they wait for its backend.
func (v view) rival() string {
	if all := v.peers(func(a answer) bool { return a.Adopting }); len(all) > 0 {
		return "waiting for host " + all[0].host.Name + " to adopt its mirrors"
	}
	if all := v.peers(func(a answer) bool { return a.hasQuorum() && !a.Closed && a.Store != v.me.Store }); len(all) > 0 {
		return twoStores(v.me.Name, all[0].host.Name)
	}
	return ""
}

func twoStores(a, b string) string {
	return fmt.Sprintf("hosts %s and %s belong to different stores, and may each have a leader; "+
		"stop the hosts that used -refound by mistake or whose commits are to be discarded, rename the directory %s in their state directories, and start them", a, b, dataName)
}
