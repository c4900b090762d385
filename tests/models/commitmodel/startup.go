package commitmodel

import (
	"fmt"

	"github.com/zeoraid/raidstorage/tests/models/statespace"
)

// The second model covers what other programs can do to the storages while the mirror is down, and
// how the next start treats the result (rules S8 to S11). A storage is emptied, replaced by an
// older state, or served alone, so that it gains transactions that the mirror did not write.
// Commits are atomic here, because the first model covers them.

// SiteRules selects startup rules to leave out, to show that they are needed.
type SiteRules struct {
	TrustNames   bool // S8: every backend in the record is taken to be complete
	OwnOnly      bool // S9: a log that another program has continued does not count
	LongestWins  bool // S10: the longest log wins, whatever the others hold
	ForgetOthers bool // S11: backends outside the in-sync set are not examined
}

// SiteConfig describes an exploration.
type SiteConfig struct {
	Members int
	Changes uint8 // the maximum number of changes by other programs
	Broken  SiteRules
}

type site struct {
	log     [maxMembers]txnLog
	left    [maxMembers]uint8 // the end of each backend's log when it left the in-sync set
	inSync  uint8
	mark    uint8 // the last acknowledged transaction
	served  txnLog
	foreign uint8 // the set of transactions that other programs wrote
	next    uint8
	changes uint8
	up      bool
}

type siteExplorer struct {
	cfg SiteConfig
	*statespace.Space[site]
}

// ExploreSite visits all states until a start hides a committed transaction. See [Explore].
func ExploreSite(cfg SiteConfig) (states int, _ *statespace.Violation) {
	x := statespace.Explore(site{inSync: 1<<cfg.Members - 1, next: 1, up: true}, func(x *statespace.Space[site], s site) {
		e := &siteExplorer{cfg, x}
		if s.up {
			e.onlineSteps(s)
		} else {
			e.offlineSteps(s)
			e.startSteps(s)
		}
	}, func(*site) string { return "" })
	return x.Len(), x.Violation
}

// onlineSteps are a commit, a backend that leaves or returns, and a shutdown.
func (e *siteExplorer) onlineSteps(s site) {
	if s.next <= maxTxns {
		n := s
		n.served[n.served.len()] = s.next
		for i := range e.cfg.Members {
			if s.inSync&(1<<i) != 0 {
				n.log[i] = n.served
			}
		}
		n.mark, n.next = s.next, s.next+1
		e.To(n, fmt.Sprintf("commit T%d", s.next))
	}
	for i := range e.cfg.Members {
		n := s
		if s.inSync&(1<<i) == 0 {
			n.inSync |= 1 << i
			n.log[i] = s.served
			e.To(n, fmt.Sprintf("B%d is recovered", i))
		} else if n.inSync &^= 1 << i; n.inSync != 0 {
			n.left[i] = s.served.tail()
			e.To(n, fmt.Sprintf("B%d leaves", i))
		}
	}
	n := s
	n.up = false
	e.To(n, "the mirror stops")
}

// offlineSteps are the changes by other programs while the mirror is down.
func (e *siteExplorer) offlineSteps(s site) {
	if s.changes >= e.cfg.Changes {
		return
	}
	s2 := s
	s2.changes++
	for i := range e.cfg.Members {
		if s.log[i].len() > 0 {
			n := s2
			n.log[i] = txnLog{}
			e.To(n, fmt.Sprintf("B%d is emptied", i))
			n.log[i] = s.log[i].cut(s.log[i].len() - 1)
			e.To(n, fmt.Sprintf("B%d is reset to an older state", i))
		}
		if s.next <= maxTxns {
			n := s2
			n.log[i][n.log[i].len()] = s.next
			n.foreign |= 1 << (s.next - 1)
			n.next++
			e.To(n, fmt.Sprintf("B%d receives T%d outside the mirror", i, s.next))
		}
	}
}

// startSteps starts the mirror. A refused start changes nothing, and is not a step.
func (e *siteExplorer) startSteps(s site) {
	broken := e.cfg.Broken
	keep, complete := -1, uint8(0)
	for i := range e.cfg.Members {
		if s.inSync&(1<<i) == 0 || !broken.TrustNames && s.mark != 0 && s.log[i].index(s.mark) < 0 {
			continue
		}
		complete |= 1 << i
		own := !broken.OwnOnly || s.log[i].len() == 0 || s.foreign&(1<<(s.log[i].tail()-1)) == 0
		if own && (keep < 0 || s.log[i].tail() > s.log[keep].tail()) {
			keep = i
		}
	}
	if keep < 0 {
		return
	}
	log := s.log[keep]
	for i := range e.cfg.Members {
		tail := s.log[i].tail()
		missing := tail != 0 && log.index(tail) < 0
		switch {
		case complete&(1<<i) != 0:
			if missing && !broken.LongestWins && !broken.OwnOnly {
				return
			}
		case missing && !broken.ForgetOthers && (s.inSync&(1<<i) != 0 || tail > s.left[i]):
			return
		}
	}
	n := s
	n.up = true
	n.served = log
	n.inSync = 0
	n.mark = log.tail()
	for i := range e.cfg.Members {
		if complete&(1<<i) != 0 && s.log[i] == log {
			n.inSync |= 1 << i
		} else {
			n.left[i] = s.log[i].tail()
		}
	}
	step := fmt.Sprintf("start with the log of B%d", keep)
	what := ""
	for _, t := range s.served[:s.served.len()] {
		if log.index(t) < 0 {
			what = "an acknowledged transaction is not served"
		}
	}
	for i := range e.cfg.Members {
		for _, t := range s.log[i][:s.log[i].len()] {
			if what == "" && log.index(t) < 0 {
				what = "a transaction on one backend is hidden"
			}
		}
	}
	if what == "" {
		e.To(n, step)
	} else {
		e.Fail(what, step)
	}
}
