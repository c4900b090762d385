package commitmodel

import (
	"fmt"
	"math/bits"
)

// resolveSteps is one round of rules S1 to S6. It opens the reachable in-sync backends and removes
// the others. Then it copies one transaction to a backend that lags, or makes everything visible if
// all logs are equal. A crash between two rounds is equivalent to a crash within one.
func (e *explorer) resolveSteps(s state) {
	if e.holder(&s) != 0 || s.queue[0] != 0 || !s.inDoubt && e.alive(&s) == s.believed {
		return
	}
	if s.prepared > 0 && !s.inDoubt {
		return // a prepared transaction resolves only an unknown outcome, and keeps others out (rule A2)
	}
	n := s
	n.delayed, n.pending, n.believed = 0, false, s.stored // rule S1 raises the epoch
	for reached := uint8(1); reached < 1<<e.cfg.Members; reached++ {
		if reached&^n.believed != 0 || reached&s.locked() != 0 && !e.cfg.Broken.ResolveUnlocked {
			continue
		}
		n := n
		n.faults += uint8(bits.OnesCount8(n.believed &^ reached))
		if int(n.faults) > e.cfg.Faults {
			continue
		}
		e.open(s, n, reached, 0)
	}
}

// open tries every state in which the failed backends may be found.
func (e *explorer) open(s, n state, reached uint8, from int) {
	for i := from; i < e.cfg.Members; i++ {
		if reached&(1<<i) == 0 || !n.m[i].dead && !n.m[i].suspect {
			continue
		}
		for _, m := range e.reopened(n.m[i]) {
			n := n
			n.m[i] = m
			e.open(s, n, reached, i+1)
		}
		return
	}
	e.reconcile(s, n, reached)
}

// reconcile brings one of the reached backends closer to the longest log, or resumes service.
func (e *explorer) reconcile(s, n state, reached uint8) {
	longest := -1
	for i := range e.cfg.Members {
		if reached&(1<<i) != 0 && (longest < 0 || n.m[i].log.len() > n.m[longest].log.len()) {
			longest = i
		}
	}
	keep := n.m[longest].log
	if keep.len() < n.history.len() && s.serverCrashes == 0 {
		return // waits (rule P2)
	}
	if reached != n.believed {
		e.updateRecord(s, n, reached, func(n state, how string) {
			n.inDoubt = true
			e.To(n, "resolve without the failed backends"+how)
		}, func(n state, how string) { e.To(n, "resolve: membership store "+how) })
		return
	}
	for i := range e.cfg.Members {
		if reached&(1<<i) == 0 || n.m[i].log == keep {
			continue
		}
		have := n.m[i].log.len()
		n := n
		n.inDoubt = true
		if int(keep.len()-have) > e.cfg.Depth {
			e.Fail("L5: a backend lags by more than the pipeline depth", fmt.Sprintf("roll forward to B%d", i))
			return
		}
		next := keep[have]
		if e.cfg.Broken.RollLastOnly {
			next = keep.tail()
		}
		n.m[i].log[have] = next
		n.m[i].durable = have + 1
		e.To(n, fmt.Sprintf("roll T%d forward to B%d", next, i))
		return
	}
	n.inDoubt = false
	for _, t := range keep[n.history.len():keep.len()] {
		n.history[n.history.len()] = t
	}
	e.To(n, "resolve: serve")
}

// joinSteps is the last step of a recovery, which makes a backend equal to the others (rule V4).
func (e *explorer) joinSteps(s state) {
	undrained := e.cfg.Broken.JoinUndrained
	if !undrained && (e.holder(&s) != 0 || s.queue[0] != 0) || s.prepared > 0 || s.inDoubt || e.alive(&s) != s.believed {
		return
	}
	for i := range e.cfg.Members {
		if (s.believed|s.locked())&(1<<i) != 0 {
			continue
		}
		n := s
		n.m[i] = backend{log: s.history, durable: s.history.len()}
		e.updateRecord(s, n, s.believed|1<<i, func(n state, how string) {
			e.To(n, fmt.Sprintf("B%d joins%s", i, how))
		}, func(n state, how string) { e.To(n, fmt.Sprintf("B%d fails to join: membership store %s", i, how)) })
	}
}
