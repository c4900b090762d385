package histories_test

import (
	"bytes"
	"context"
	"slices"

	"github.com/zeoraid/raidstorage"
)

// This file holds the final checks, which compare the clients' results with the logs.

// checkInvalidations checks that subscribers were notified of exactly the transactions that became visible
// without an acknowledgement (rule R3).
func (r *pipeRun) checkInvalidations(told []pipeTxn, news []raidstorage.TID) {
	last, err := r.m.LastTID(context.Background())
	if err != nil {
		r.failf("LastTID: %w", err)
		return
	}
	visible := make(map[string]raidstorage.TID)
	for txn, err := range r.m.Iterate(context.Background(), 1, last) {
		if err != nil {
			return // no backend is left to query
		}
		visible[string(txn.Description)] = txn.TID
	}
	for _, t := range told {
		tid, there := visible[t.id]
		if want := t.fate == propUnknown && there; want != slices.Contains(news, tid) && there {
			r.failf("%s has tid %v and outcome %v, but subscribers received invalidations for %v", t.id, tid, t.fate, news)
		}
	}
}

// judge compares the committers' results with the logs.
func (r *pipeRun) judge() {
	type entry struct {
		tid  raidstorage.TID
		data map[raidstorage.OID][]byte
	}
	log := make(map[string]entry)
	current := make(map[raidstorage.OID]raidstorage.TID)
	serials := make(map[raidstorage.TID]bool)
	told := make(map[string]pipeTxn)
	for _, t := range r.told {
		told[t.id] = t
	}
	for txn, err := range r.m.Iterate(context.Background(), 1, raidstorage.MaxTID) {
		if err != nil {
			r.failf("iterate: %w", err)
			return
		}
		id := string(txn.Description)
		e := entry{txn.TID, make(map[raidstorage.OID][]byte)}
		for rec, err := range txn.Records {
			if err != nil {
				r.failf("iterate: %w", err)
				return
			}
			e.data[rec.OID] = bytes.Clone(rec.Data)
			if read := told[id].read[rec.OID]; read != current[rec.OID] {
				r.failf("%s, %v, changed object %v as of %v, and it was as of %v", id, txn.TID, rec.OID, read, current[rec.OID])
			}
			current[rec.OID] = txn.TID
		}
		log[id], serials[txn.TID] = e, true
	}
	for _, t := range r.told {
		e, there := log[t.id]
		switch {
		case t.fate == propIn && (!there || e.tid != t.tid):
			r.failf("%s was acknowledged as %v and is lost", t.id, t.tid)
		case t.fate == propOut && there:
			r.failf("%s is in the log, although its commit was reported as failed", t.id)
		case there && t.tid != 0 && e.tid != t.tid:
			r.failf("%s is %v and was to be %v", t.id, e.tid, t.tid)
		}
	}
	for tid := range r.seen {
		if !serials[tid] {
			r.failf("%v was shown and is lost", tid)
		}
	}
	if r.last != 0 && !serials[r.last] {
		r.failf("%v was the last visible one and is lost", r.last)
	}
	m, err := r.reg.Stored.Load(context.Background())
	if err != nil {
		r.failf("record: %w", err)
		return
	}
	var first []raidstorage.TID
	for i, name := range m.InSync {
		for _, d := range r.disks {
			if d.Name != name {
				continue
			}
			if tids := d.TIDs(); i == 0 {
				first = tids
			} else if !slices.Equal(first, tids) {
				r.failf("%s and %s are in the record, with the logs\n%v\n%v", m.InSync[0], name, first, tids)
			}
		}
	}
}
