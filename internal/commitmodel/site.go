package commitmodel

import (
	"fmt"

	"github.com/zeoraid/raidstorage/internal/statespace"
)

// The second model: what others may do to the storages while the mirror is down, and what
// its next start makes of them (the root's whole.go and elect.go). Storages are emptied,
// replaced by an older state, or served alone, so that they get transactions which the
// mirror did not make. Commits are atomic here: the first model is about those.

// SiteRules are what may be left out of a start, to see that it is needed.
type SiteRules struct {
	TrustNames   bool // S8: whoever the record names is whole
	OwnOnly      bool // S9: a log that others went on with does not count
	LongestWins  bool // S10: the longest is taken, whatever the others hold
	ForgetOthers bool // S11: nobody looks at who is not in sync
}

// SiteConfig is one exploration.
type SiteConfig struct {
	Members int
	Changes uint8 // by others
	Broken  SiteRules
}

type site struct {
	log     [maxMembers]logOf
	left    [maxMembers]uint8 // up to where a member's log was known when it left
	inSync  uint8
	mark    uint8 // the last acknowledged transaction
	served  logOf
	foreign uint8 // transactions that others made, as a set
	next    uint8
	changes uint8
	up      bool
}

type siteExplorer struct {
	cfg SiteConfig
	*statespace.Space[site]
}

// ExploreSite visits all states until a start hides what somebody committed, see Explore.
func ExploreSite(cfg SiteConfig) (states int, _ *statespace.Violation) {
	x := statespace.Explore(site{inSync: 1<<cfg.Members - 1, next: 1, up: true}, func(x *statespace.Space[site], s site) {
		e := &siteExplorer{cfg, x}
		if s.up {
			e.runs(s)
		} else {
			e.rests(s)
			e.starts(s)
		}
	}, func(*site) string { return "" })
	return x.Len(), x.Violation
}

// runs are a commit, a member that leaves or comes back, and the end of the mirror.
func (e *siteExplorer) runs(s site) {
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

// rests are what others do meanwhile.
func (e *siteExplorer) rests(s site) {
	if s.changes >= e.cfg.Changes {
		return
	}
	s2 := s
	s2.changes++
	for i := range e.cfg.Members {
		if s.log[i].len() > 0 {
			n := s2
			n.log[i] = logOf{}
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

// starts makes a start, or refuses it, which changes nothing.
func (e *siteExplorer) starts(s site) {
	broken := e.cfg.Broken
	keep, whole := -1, uint8(0)
	for i := range e.cfg.Members {
		if s.inSync&(1<<i) == 0 || !broken.TrustNames && s.mark != 0 && s.log[i].index(s.mark) < 0 {
			continue
		}
		whole |= 1 << i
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
		case whole&(1<<i) != 0:
			if missing && !broken.LongestWins && !broken.OwnOnly {
				return
			}
		case missing && !broken.ForgetOthers && (s.inSync&(1<<i) != 0 || tail > s.left[i]):
			return
		}
	}
	n := s
	n.up, n.served, n.inSync, n.mark = true, log, 0, log.tail()
	for i := range e.cfg.Members {
		if whole&(1<<i) != 0 && s.log[i] == log {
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
