package raidstorage

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
)

// The logs themselves record damage (rule V16), but only a verification reads all of them. The mirror
// therefore lists the damaged transactions that any operation has seen, keeps that list across restarts,
// and raises WarningDamage for it. A transaction leaves the list only when it has been reread, and is
// intact or gone on every backend.

const (
	damageNote = "damage"
	// maxKnownDamage bounds the list.
	maxKnownDamage = 100
)

// damageList is the stored form of the list.
type damageList struct {
	// Transactions names the backends that have the damage, or none if only an unavailable backend may have it.
	// The slices are never modified.
	Transactions map[TID][]string `json:"transactions,omitempty"`
	More         bool             `json:"more,omitempty"` // the list has overflowed since the last clean verification
}

// knownDamage owns the list and WarningDamage.
type knownDamage struct {
	m       *Mirror
	changed chan struct{} // signals that the backends or their logs have changed; capacity 1
	saving  sync.Mutex    // orders the writes of the note; acquired before mu
	loaded  atomic.Bool   // until then, saving would overwrite the stored list

	mu      sync.Mutex // guards list and unsaved
	list    damageList
	unsaved bool

	published  atomic.Pointer[map[TID][]string] // a copy of list.Transactions, so that loads need no lock
	listed     atomic.Pointer[Warning]          // about the list, or nil
	difference atomic.Pointer[Warning]          // about what the last verification left unrepaired, or nil
	unhealed   atomic.Pointer[Warning]          // about what checked reads could not repair, or nil
	// blobDifference is like difference, for the last verification that has compared the blobs.
	blobDifference atomic.Pointer[Warning]
}

func (d *knownDamage) init(m *Mirror) {
	d.m, d.changed, d.list.Transactions = m, make(chan struct{}, 1), make(map[TID][]string)
	d.published.Store(new(map[TID][]string))
}

// note adds a damaged transaction to the list. It does not block.
func (d *knownDamage) note(backend string, tid TID) {
	d.edit(func(l *damageList) {
		switch on, known := l.Transactions[tid]; {
		case !known && len(l.Transactions) >= maxKnownDamage:
			l.More = true
		case !slices.Contains(on, backend):
			l.Transactions[tid] = append(slices.Clone(on), backend)
		}
	})
}

// any reports whether an available backend is known to have a damaged transaction.
func (d *knownDamage) any() bool { return d.listed.Load() != nil }

// has reports whether transaction tid is known to be damaged on the backend of s.
func (d *knownDamage) has(s *session, tid TID) bool {
	return d.any() && slices.Contains((*d.published.Load())[tid], s.b.cfg.Name)
}

// isAvoidable reports whether s has a damaged transaction that one of others may have intact.
func (d *knownDamage) isAvoidable(s *session, others []*session) bool {
	for tid := range *d.published.Load() {
		if d.has(s, tid) && slices.ContainsFunc(others, func(other *session) bool { return !d.has(other, tid) }) {
			return true
		}
	}
	return false
}

func (d *knownDamage) tids() []TID {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Sorted(maps.Keys(d.list.Transactions))
}

// ranges returns the first and last tid of each part of the log that may be damaged.
func (d *knownDamage) ranges() map[TID]TID {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.list.More {
		return map[TID]TID{0: d.m.view.Load().last}
	}
	ranges := make(map[TID]TID)
	for tid := range d.list.Transactions {
		ranges[tid] = tid
	}
	return ranges
}

// edit changes the list, and saves it in the background.
func (d *knownDamage) edit(change func(*damageList)) {
	d.mu.Lock()
	defer d.mu.Unlock()
	old := damageList{maps.Clone(d.list.Transactions), d.list.More}
	change(&d.list)
	if old.More == d.list.More && maps.EqualFunc(old.Transactions, d.list.Transactions, slices.Equal) {
		return
	}
	d.published.Store(new(maps.Clone(d.list.Transactions)))
	d.unsaved = true
	d.m.run(d.save)
	var w *Warning
	if message := d.list.describe(); message != "" {
		w = &Warning{Kind: WarningDamage, Message: message, Hint: "run zeoraid verify -repair"}
	}
	d.listed.Store(w)
	d.m.refreshDamageWarning()
}

// describe returns the message of the warning, or "".
func (l damageList) describe() string {
	tids := slices.DeleteFunc(slices.Sorted(maps.Keys(l.Transactions)), func(tid TID) bool { return len(l.Transactions[tid]) == 0 })
	switch {
	case l.More:
		return fmt.Sprintf("more than %d transactions were found to be damaged", maxKnownDamage)
	case len(tids) == 0:
		return ""
	}
	backends := "backend " + strings.Join(l.Transactions[tids[0]], " and backend ")
	if len(tids) == 1 {
		return fmt.Sprintf("transaction %v is damaged on %s", tids[0], backends)
	}
	return fmt.Sprintf("%d transactions are damaged (first: %v on %s)", len(tids), tids[0], backends)
}

// warnLocked raises or clears the warning. The caller holds Mirror.mu.
func (d *knownDamage) warnLocked() {
	if w := cmp.Or(d.difference.Load(), d.listed.Load(), d.blobDifference.Load(), d.unhealed.Load()); w != nil {
		d.m.setWarningLocked(*w)
	} else {
		d.m.clearWarningLocked(WarningDamage, "")
	}
}

func (d *knownDamage) setDifference(w *Warning) {
	d.difference.Store(w)
	d.m.refreshDamageWarning()
}

// save stores the list if it has changed, even while the mirror closes. watch repeats a failed attempt.
func (d *knownDamage) save() {
	if !d.loaded.Load() {
		return
	}
	m := d.m
	d.saving.Lock()
	defer d.saving.Unlock()
	d.mu.Lock()
	note, err := json.Marshal(d.list)
	unsaved := d.unsaved
	d.unsaved = false
	d.mu.Unlock()
	if book, ok := m.Notebook(); ok && unsaved && err == nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(m.ctx), m.tunables().Timeouts.Register)
		defer cancel()
		err = book.WriteNote(ctx, damageNote, note)
	}
	if err != nil {
		m.cfg.Logger.Warn("cannot save the list of damaged transactions", "err", err)
		d.mu.Lock()
		d.unsaved = true
		d.mu.Unlock()
	}
}

// load adds the stored list.
func (d *knownDamage) load(ctx context.Context) {
	book, ok := d.m.Notebook()
	if !ok {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, d.m.tunables().Timeouts.Register)
	defer cancel()
	var stored damageList
	note, err := book.ReadNote(ctx, damageNote)
	if err == nil && note != nil {
		err = json.Unmarshal(note, &stored)
	}
	if err != nil {
		d.m.cfg.Logger.Warn("cannot read the list of damaged transactions", "err", err, "hint", `run "zeoraid verify"`)
	}
	d.edit(func(l *damageList) {
		maps.Copy(l.Transactions, stored.Transactions)
		l.More = l.More || stored.More
	})
	d.loaded.Store(true)
	d.m.run(d.save)
}

// wake schedules a recheck.
func (d *knownDamage) wake() {
	select {
	case d.changed <- struct{}{}:
	default:
	}
}

// watch rechecks the list after resyncs, packs and other changes of the membership record.
func (d *knownDamage) watch() {
	for m := d.m; ; d.save() {
		select {
		case <-m.ctx.Done():
			return
		case <-d.changed:
		}
		if len(d.tids()) > 0 && m.pipeline.lock(m.ctx) == nil {
			m.pipeline.unlock() // the change is complete
			d.recheck(m.ctx)
		}
	}
}

// recheck rereads the listed transactions.
func (d *knownDamage) recheck(ctx context.Context) {
	for _, tid := range d.tids() {
		backends, complete, err := d.m.verifier.DamagedOn(ctx, tid)
		if err != nil || len(d.m.view.Load().sessions) == 0 {
			for _, backend := range backends { // a backend that was not read stays listed
				d.note(backend, tid)
			}
			continue
		}
		d.edit(func(l *damageList) {
			if _, listed := l.Transactions[tid]; listed && (len(backends) > 0 || !complete) {
				l.Transactions[tid] = backends
			} else {
				delete(l.Transactions, tid)
			}
		})
	}
}

// noteCorrupt reports the damaged transaction that err names, if any.
func (s *session) noteCorrupt(err error) {
	if corrupt, ok := errors.AsType[*CorruptError](err); ok && corrupt.TID != 0 {
		s.noteDamage(corrupt.TID, err)
	}
}

// noteDamage reports that transaction tid of s is damaged.
func (s *session) noteDamage(tid TID, err error) {
	known := s.m.damage.tids()
	if len(known) < maxKnownDamage && !slices.Contains(known, tid) {
		s.m.cfg.Logger.Warn("backend has a damaged transaction", "backend", s.b.cfg.Name, "err", err, "hint", `run "zeoraid verify -repair"`)
		s.m.scrubbing.hurry()
	}
	s.m.damage.note(s.b.cfg.Name, tid)
	if _, err := Can[Mender](s.storage); err != nil && !slices.Contains(known, tid) {
		s.m.damage.wake() // its mark outlasts an operator's acceptance
	}
}
