package raidstorage

import (
	"context"
	"fmt"
	"slices"
	"time"
)

// notOpened is a backend's reason before anybody has looked at it.
const notOpened = "not opened yet"

// starting is a start of the mirror, which decides what it goes on with: startopen.go opens the
// backends, startfirst.go makes the first record, elect.go finds who is whole where there is
// one, force.go obeys an operator, and refused.go says why nothing is served.
type starting struct{ m *Mirror }

// run opens the backends and decides which are whole (docs/rules.md, S1-S4).
// Nothing runs beside it but the sessions' workers.
func (st *starting) run(ctx context.Context) error {
	m := st.m
	if err := m.pipeline.lock(ctx); err != nil {
		return err
	}
	defer m.pipeline.unlock()
	record, err := m.ledger.load(ctx)
	if err != nil {
		return err
	}
	if record, err = m.ledger.noted(ctx, record); err != nil {
		return err
	}
	record = record.renamed(m.backends)
	m.ledger.record.Store(&record)
	m.assumeRoles(record.roleOf)
	from, err := m.reserve(ctx, Marks{}, Marks{})
	if err != nil {
		return fmt.Errorf("membership record: %w", err)
	}
	m.tids.reserved = from.TID
	m.tids.mark.Store(uint64(from.TID))
	m.tids.last.Store(uint64(from.TID))
	m.tids.term, m.oids.termed = termOf(m.ledger.register)
	m.tids.ahead = marker{m: m, mark: from.TID}
	m.oids.raise(from.OID)
	left := st.open(ctx, func() []*backend { return st.awaited(st.floor(record.InSync)) })
	if record.Epoch == 0 {
		err = st.first(ctx)
	} else {
		err = st.again(ctx)
	}
	if isA[*UnavailableError](err) && slices.ContainsFunc(left, (*backend).namedInSync) {
		// Who was there is not whole, so that the start needs those that take long after all.
		st.open(ctx, func() []*backend { return st.awaited(len(m.ledger.current().InSync)) })
		err = st.again(ctx)
	}
	if err != nil {
		return err
	}
	m.setInitialStates()
	m.started = true
	m.oids.prepare()
	m.ledger.servesLog()
	return nil
}

// restartFrom writes next, makes its backends equal and serves them.
func (st *starting) restartFrom(ctx context.Context, next Membership) error {
	m := st.m
	names := m.names()
	if l := next.Lock; l != nil { // this front-end is alone, so its holder is dead
		m.cfg.Logger.Warn("a pack was interrupted", "holder", l.Holder, "reason", l.Reason, "since", l.Since,
			"made_again", m.cfg.AutoRecover == AutoRecoverOn)
		next.Reason += fmt.Sprintf("; %s by %s since %s was interrupted", l.Reason, l.Holder, l.Since.Format(time.RFC3339))
		next.Lock = nil
	}
	// A backend that is not configured any more takes no part in commits, so the
	// record must not call it in sync.
	floor, before := m.floor(), len(next.InSync)
	next.InSync = slices.DeleteFunc(next.InSync, func(name string) bool { return !slices.Contains(names, name) })
	next.fit(m.backends, nil)
	if len(next.InSync) == 0 || len(next.InSync) < floor && len(next.InSync) < before {
		return st.refuse(ctx, &UnavailableError{InSync: len(next.InSync), Need: floor})
	}
	// F3: a change that the predecessor sent must not arrive after this.
	if err := m.ledger.set(ctx, next); err != nil {
		return err
	}
	if err := m.doubts.resolve(ctx); err != nil {
		return st.refuse(ctx, err)
	}
	return nil
}

// distrust takes those out of next.InSync whose storage is another one than the record
// knows. If none stays, it takes an operator to say that the database has moved (Force):
// names that were exchanged, or a configuration from before a change, look the same.
func (st *starting) distrust(ctx context.Context, next *Membership) error {
	m := st.m
	var strangers []string
	for _, b := range m.backends {
		if name := b.cfg.Name; slices.Contains(next.InSync, name) && b.exchanged() {
			strangers = append(strangers, name)
			next.Reason += fmt.Sprintf("; %s is now %s, previously %s", name, b.cfg.Identity, m.ledger.current().Identities[name])
		}
	}
	if len(strangers) == 0 {
		return nil
	}
	m.cfg.Logger.Warn("backend storages differ from the membership record", "backends", strangers, "reason", next.Reason)
	next.InSync = withoutNames(next.InSync, strangers...)
	next.New = append(next.New, strangers...)
	if need := st.floor(next.InSync); len(next.InSync) < need {
		return st.refuse(ctx, &UnavailableError{InSync: len(next.InSync), Need: need,
			Err: fmt.Errorf("storages differ from the membership record: %s", next.Reason)})
	}
	return nil
}

// exchanged tells whether b has another storage than the record knows.
func (b *backend) exchanged() bool { return b.m.ledger.current().exchanged(b) }

func (m Membership) exchanged(b *backend) bool {
	known := m.Identities[b.cfg.Name]
	return known != "" && b.cfg.Identity != "" && known != b.cfg.Identity
}

func (m *Mirror) names() []string {
	names := make([]string, len(m.backends))
	for i, b := range m.backends {
		names[i] = b.cfg.Name
	}
	return names
}
