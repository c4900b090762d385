package commitmodel

import (
	"fmt"
	"math/bits"
)

// steps adds all successors of s.
func (e *explorer) steps(s state) {
	e.commitSteps(s)
	e.completionSteps(s)
	e.diskSteps(s)
	e.crashSteps(s)
	e.resolveSteps(s)
	e.joinSteps(s)
	if e.cfg.Prepared {
		e.preparedSteps(s)
		for i := range e.cfg.Members {
			e.workerSteps(s, i)
		}
	}
	if s.pending { // an abandoned update of the record (rule F3)
		n := s
		n.stored, n.pending, n.delayed = s.delayed, false, 0
		e.To(n, "a delayed update reaches the membership store")
	}
}

func (e *explorer) holder(s *state) uint8 {
	for t := uint8(1); t < s.next; t++ {
		if s.txn[t] == voted {
			return t
		}
	}
	return 0
}

// alive returns the backends that the server considers in sync and has not faulted.
func (e *explorer) alive(s *state) (mask uint8) {
	for i := range e.cfg.Members {
		if s.believed&(1<<i) != 0 && !s.m[i].dead && !s.m[i].suspect {
			mask |= 1 << i
		}
	}
	return mask
}

// commitSteps are the vote, the abort and the start of the finish of a serial transaction.
func (e *explorer) commitSteps(s state) {
	holder := e.holder(&s)
	inDoubt := s.inDoubt && !e.cfg.Broken.StartInDoubt
	slotIsFree := holder == 0 && s.prepared == 0
	isResolved := !inDoubt && e.alive(&s) == s.believed
	withinLimits := int(s.next) <= e.cfg.Txns && int(s.queue.len()) < e.cfg.Depth
	hasQuorum := bits.OnesCount8(s.believed) >= e.cfg.Quorum
	if slotIsFree && isResolved && withinLimits && hasQuorum {
		n := s
		t := s.next
		n.txn[t], n.next = voted, t+1
		first := bits.TrailingZeros8(s.believed)
		n.base[t] = s.m[first].log.tail()
		if e.cfg.Broken.VoteBesideTail {
			n.base[t] = s.history.tail()
		}
		if e.unanimous(&s) || e.cfg.Broken.StartInDoubt {
			e.To(n, fmt.Sprintf("vote T%d", t))
		}
	}
	if holder == 0 {
		return
	}
	n := s
	n.txn[holder] = refused
	e.To(n, fmt.Sprintf("abort T%d", holder))
	if inDoubt {
		return
	}
	// Each live backend appends the transaction and replies, appends it without a reply, or fails.
	for outcome := range 1 << (2 * e.cfg.Members) {
		n := s
		n.txn[holder] = inFlight
		n.queue[n.queue.len()] = holder
		lost, ok := 0, true
		for i := range e.cfg.Members {
			live := s.believed&(1<<i) != 0 && !s.m[i].dead // even if it has become a suspect
			switch o := outcome >> (2 * i) & 3; {
			case !live && o != 0, o == 3:
				ok = false
			case !live:
			default:
				if o < 2 {
					n.m[i].log[n.m[i].log.len()] = holder
				}
				if o > 0 {
					n.m[i].abandon()
					lost++
				}
			}
		}
		if n.faults += uint8(lost); ok && int(n.faults) <= e.cfg.Faults {
			e.To(n, fmt.Sprintf("start T%d, lost by %d", holder, lost))
		}
	}
}

// completionSteps completes the oldest transaction in flight (rules C5 to C8).
func (e *explorer) completionSteps(s state) {
	for q := range s.queue.len() {
		if q == 0 || e.cfg.Broken.AckAnyOrder {
			e.complete(s, int(q))
		}
	}
	if e.cfg.Broken.ShowEarly {
		for i := range e.cfg.Members {
			t, n := s.queue[0], s
			if k := s.m[i].log.index(t); t != 0 && k >= 0 && k < int(s.m[i].durable) && s.history.index(t) < 0 {
				n.history[n.history.len()] = t
				e.To(n, fmt.Sprintf("show T%d", t))
			}
		}
	}
}

func (e *explorer) complete(s state, q int) {
	n, t := s, s.queue[q]
	var confirmed, waits uint8
	for i := range e.cfg.Members {
		m := &s.m[i]
		at := m.log.index(t)
		durable := at >= 0 && at < int(m.durable)
		switch {
		case !m.dead && (at >= 0 && !durable || s.workers[i].has(t)):
			waits |= 1 << i
		case !m.dead && at >= 0, e.cfg.Broken.CountDropped && durable:
			confirmed |= 1 << i
		case s.believed&(1<<i) != 0: // it failed or was skipped, and fails the later calls too (rule L8)
			n.m[i].abandon()
		}
	}
	if !e.cfg.Broken.CountDropped {
		confirmed &= s.believed
	}
	n.queue = txnLog{}
	for i, x := range s.queue[:s.queue.len()] {
		if i != q {
			n.queue[n.queue.len()] = x
		}
	}
	enough := bits.OnesCount8(confirmed) >= e.cfg.Quorum
	if waits != 0 && !(e.cfg.Broken.AckAtQuorum && enough) && !(e.cfg.Broken.ResolveEarly && s.inDoubt) {
		return
	}
	if s.inDoubt && !e.cfg.Broken.StartInDoubt && !e.cfg.Broken.AckAnyOrder || !enough {
		n.txn[t], n.inDoubt = unknown, true
		e.To(n, fmt.Sprintf("T%d unknown", t))
		return
	}
	left := s.believed & (confirmed | waits)
	if left == s.believed {
		e.acknowledge(n, t, "")
		return
	}
	e.updateRecord(s, n, left, func(n state, how string) { e.acknowledge(n, t, how) }, func(n state, how string) {
		n.txn[t] = unknown
		e.To(n, fmt.Sprintf("T%d unknown: membership store %s", t, how))
	})
}

func (e *explorer) acknowledge(n state, t uint8, how string) {
	step := fmt.Sprintf("ack T%d%s", t, how)
	if bits.OnesCount8(n.believed) < e.cfg.Quorum {
		e.Fail("acknowledged with fewer than W backends in sync", step)
		return
	}
	n.txn[t] = acked
	if n.history.index(t) < 0 {
		n.history[n.history.len()] = t
	}
	e.To(n, step)
}

// updateRecord sets the in-sync set to mask, with every possible outcome.
func (e *explorer) updateRecord(s, n state, mask uint8, done, failed func(state, string)) {
	ok := n
	ok.stored, ok.believed = mask, mask
	done(ok, fmt.Sprintf(", record %b", mask))
	if int(s.registerFaults) >= e.cfg.RegisterFaults {
		return
	}
	n.registerFaults++
	n.inDoubt = true
	failed(n, "refuses")
	stored := n
	stored.stored = mask
	failed(stored, "applies the update without replying")
	later := n
	later.delayed, later.pending = mask, true
	failed(later, "is slow")
}

// diskSteps are a backend that makes its next transaction durable, and one that fails.
func (e *explorer) diskSteps(s state) {
	for i := range e.cfg.Members {
		m := &s.m[i]
		if m.durable < m.log.len() {
			n := s
			n.m[i].durable++
			e.To(n, fmt.Sprintf("B%d has T%d on its disk", i, m.log[m.durable]))
		}
		if !m.dead && int(s.faults) < e.cfg.Faults {
			n := s
			n.m[i].abandon()
			n.faults++
			e.To(n, fmt.Sprintf("B%d is abandoned", i))
		}
	}
}

// reopened returns the states in which a backend may be found when it is reopened.
func (e *explorer) reopened(m backend) (ms []backend) {
	for n := m.durable; n <= m.log.len(); n++ {
		ms = append(ms, backend{log: m.log.cut(n), durable: n})
	}
	if e.cfg.Broken.DurableAnyhow && m.log.len() > m.durable+1 { // a gap in the log
		var hole backend
		hole.log = m.log.cut(m.durable)
		hole.log[m.durable] = m.log.tail()
		hole.durable = m.durable + 1
		ms = append(ms, hole)
	}
	return ms
}

// crashSteps are power failures of a backend, and of the server with all its backends.
func (e *explorer) crashSteps(s state) {
	if int(s.memberCrashes) < e.cfg.MemberCrashes {
		for i := range e.cfg.Members {
			for _, m := range e.reopened(s.m[i]) {
				n := s
				n.m[i] = m
				n.m[i].dead, n.workers[i].locked = true, 0
				n.memberCrashes++
				e.To(n, fmt.Sprintf("B%d crashes and keeps %d", i, m.durable))
			}
		}
	}
	if int(s.serverCrashes) >= e.cfg.FrontCrashes {
		return
	}
	n := s
	n.serverCrashes++
	n.inDoubt, n.queue, n.prepared = true, txnLog{}, 0
	for t := range n.txn {
		if n.txn[t] == inFlight || n.txn[t] == voted {
			n.txn[t] = unknown
		}
	}
	n.believed = n.stored
	for i := range e.cfg.Members {
		n.m[i].abandon()
		n.workers[i].queued = 0 // it stays locked: a finish may be on its way to a remote backend
	}
	e.To(n, "the server crashes")
}
