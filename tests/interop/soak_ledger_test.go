//go:build interop

package interop_test

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/zeoraid/raidstorage"
)

// soakLedger records the transactions of our writers, each identified by a unique description. It
// is compared with the served log during the test, and with each backend's file at the end. It is
// safe for concurrent use.
//
// After a pack, a transaction may be missing or lack a record if the object was written again. The
// ledger forgets packed transactions, except for the latest revision of each object.
type soakLedger struct {
	fault func(format string, args ...any)

	mu       sync.Mutex // guards the fields below
	byName   map[string]*soakTxn
	byTID    map[raidstorage.TID]*soakTxn
	acked    raidstorage.TID                     // the latest acknowledged tid
	current  map[raidstorage.OID]raidstorage.TID // each object's latest acknowledged or observed write
	base     map[raidstorage.OID]soakVersion     // revisions from forgotten transactions
	through  raidstorage.TID                     // the last forgotten tid
	followed raidstorage.TID                     // the last tid compared with the served log
	packed   raidstorage.TID                     // upper bound of all pack times; MaxTID during a pack
	packs    int                                 // packs in progress
	counters map[raidstorage.OID]int             // counter values in the served log
	garbage  map[raidstorage.OID]bool            // objects that a pack may remove entirely
	finished int                                 // acknowledged transactions, including forgotten ones
	found    int                                 // in-doubt transactions that turned out to be committed
}

// soakTxn is one transaction.
type soakTxn struct {
	name    string
	tid     raidstorage.TID // 0 until it is acknowledged, or found in the log
	acked   bool
	content soakContent
	counter raidstorage.OID // the counter that it increments, if counts is set
	counts  bool
	drops   raidstorage.OID // the object that it makes garbage, 0 for none
	seen    soakContent     // its content in the log
}

// soakContent maps each object to the digest of its data and blob.
type soakContent map[raidstorage.OID]string

// soakVersion is a revision.
type soakVersion struct {
	tid    raidstorage.TID
	digest string
}

func newSoakLedger(fault func(string, ...any)) *soakLedger {
	return &soakLedger{
		fault: fault, byName: make(map[string]*soakTxn), byTID: make(map[raidstorage.TID]*soakTxn),
		current: make(map[raidstorage.OID]raidstorage.TID), base: make(map[raidstorage.OID]soakVersion),
		counters: make(map[raidstorage.OID]int), garbage: make(map[raidstorage.OID]bool),
	}
}

// soakDigest returns the digest of a record, and of its blob if it has one.
func soakDigest(data []byte, blob io.Reader) (string, error) {
	sum := sha256.Sum256(data)
	text := hex.EncodeToString(sum[:10])
	if blob != nil {
		h := sha256.New()
		if _, err := io.Copy(h, blob); err != nil {
			return "", err
		}
		text += "+" + hex.EncodeToString(h.Sum(nil)[:10])
	}
	return text, nil
}

// try records a transaction that is about to vote.
func (l *soakLedger) try(t *soakTxn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.byName[t.name] = t
}

// refuse records that t was not committed.
func (l *soakLedger) refuse(t *soakTxn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.byName, t.name) // if it appears in the log later, it counts as never written
	if t.tid != 0 {
		l.fault("%s was refused, and is in the log as %v", t.name, t.tid)
	}
}

// unknown records that t may have been committed. Its records may be superseded before it is seen
// in the log.
func (l *soakLedger) unknown(t *soakTxn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if t.drops != 0 {
		l.garbage[t.drops] = true
	}
}

// ack records that t was acknowledged.
func (l *soakLedger) ack(t *soakTxn, tid raidstorage.TID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if t.tid != 0 && t.tid != tid {
		l.fault("%s was acknowledged as %v, and is in the log as %v", t.name, tid, t.tid)
	}
	if other := l.byTID[tid]; other != nil && other != t {
		l.fault("%s and %s were both given tid %v", t.name, other.name, tid)
	}
	if l.followed >= tid && t.seen == nil && tid > l.packed {
		l.fault("%s was acknowledged as %v, and is not in the log that was listed up to %v", t.name, tid, l.followed)
	}
	t.acked = true
	l.finished++
	l.placeLocked(t, tid)
	l.acked = max(l.acked, tid)
}

// placeLocked records the tid of t.
func (l *soakLedger) placeLocked(t *soakTxn, tid raidstorage.TID) {
	t.tid = tid
	l.byTID[tid] = t
	for oid := range t.content {
		l.current[oid] = max(l.current[oid], tid)
	}
	if t.drops != 0 {
		l.garbage[t.drops] = true
	}
}

// least returns the latest acknowledged tid, and each object's latest acknowledged or observed
// write. A later read must not see anything older.
func (l *soakLedger) least(oids ...raidstorage.OID) (all raidstorage.TID, each []raidstorage.TID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, oid := range oids {
		each = append(each, l.current[oid])
	}
	return l.acked, each
}

// compare compares a revision that was read with what was written, if that is known.
func (l *soakLedger) compare(oid raidstorage.OID, v soakVersion) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	want, known := "", false
	if t := l.byTID[v.tid]; t != nil {
		want, known = t.content[oid], true
	} else if b := l.base[oid]; b.tid == v.tid {
		want, known = b.digest, true
	}
	if known && !strings.HasPrefix(want, v.digest) { // the blob is not always read
		return fmt.Errorf("object %v of %v reads as %s, and was written as %q", oid, v.tid, v.digest, want)
	}
	return nil
}

// packBegins records the start of a pack.
func (l *soakLedger) packBegins() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.packs++
	l.packed = raidstorage.MaxTID
}

// packEnds records the end of a pack. last is a tid that was allocated afterwards.
func (l *soakLedger) packEnds(last raidstorage.TID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.packs--; l.packs == 0 {
		l.packed = last
	}
}

// follow checks the part of the served log between the previous call and last.
func (l *soakLedger) follow(part []*logged, last raidstorage.TID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	written := part[:0:0]
	for _, g := range part {
		t := l.byName[g.name]
		if t == nil {
			l.fault("%s is in the log as %v, but no client wrote it", g.name, g.tid)
			continue
		}
		if !t.acked && t.tid == 0 {
			l.found++
		}
		if t.tid != 0 && t.tid != g.tid {
			l.fault("%s was acknowledged as %v, and is in the log as %v", t.name, t.tid, g.tid)
		}
		l.placeLocked(t, g.tid)
		written = append(written, g)
	}
	for _, g := range written { // only now is the garbage known
		t := l.byName[g.name]
		l.sameLocked("the served log", t, g, l.packed)
		t.seen = g.content
		for oid, n := range g.counts {
			if had := l.counters[oid]; n != had+1 && g.tid > l.packed {
				l.fault("%s counts %v from %d to %d: a conflict was not seen", g.name, oid, had, n)
			}
			l.counters[oid] = n
		}
	}
	for tid, t := range l.byTID {
		if tid > l.followed && tid <= last && t.seen == nil {
			l.missingLocked("the served log", t, nil, l.packed)
			t.seen = soakContent{}
		}
	}
	l.followed = last
	if l.packed != raidstorage.MaxTID {
		l.forgetLocked()
	}
}

// sameLocked compares a transaction with its entry in a log that was packed to horizon.
func (l *soakLedger) sameLocked(where string, t *soakTxn, g *logged, horizon raidstorage.TID) {
	if t.tid != g.tid {
		l.fault("%s: %s is there as %v, and is %v", where, t.name, g.tid, t.tid)
	}
	for oid, digest := range g.content {
		if t.content[oid] != digest {
			l.fault("%s: %s of %v has object %v as %s, and wrote %q", where, t.name, g.tid, oid, digest, t.content[oid])
		}
	}
	if len(g.content) < len(t.content) {
		l.missingLocked(where, t, g.content, horizon)
	}
}

// missingLocked checks that a pack to horizon explains the records of t that a log lacks.
func (l *soakLedger) missingLocked(where string, t *soakTxn, has soakContent, horizon raidstorage.TID) {
	for oid, digest := range t.content {
		if _, ok := has[oid]; !ok && (t.tid > horizon || l.current[oid] <= t.tid && !l.garbage[oid]) {
			l.fault("%s: %s, acknowledged %v as %v, lacks object %v (%s); packed up to %v, written last by %v",
				where, t.name, t.acked, t.tid, oid, digest, horizon, l.current[oid])
		}
	}
}

// forgetLocked forgets transactions that have been compared and packed.
func (l *soakLedger) forgetLocked() {
	for tid, t := range l.byTID {
		if tid > min(l.packed, l.followed) || t.seen == nil {
			continue
		}
		for oid, digest := range t.content {
			if l.base[oid].tid < tid {
				l.base[oid] = soakVersion{tid, digest}
			}
		}
		delete(l.byTID, tid)
		delete(l.byName, t.name)
		l.through = max(l.through, tid)
	}
}

// final returns the last revision of each object that must exist, and our transactions in tid
// order. No transaction may be in progress.
func (l *soakLedger) final() (map[raidstorage.OID]soakVersion, []*soakTxn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	last := maps.Clone(l.base)
	var all []*soakTxn
	for _, tid := range slices.Sorted(maps.Keys(l.byTID)) {
		t := l.byTID[tid]
		all = append(all, t)
		for oid, digest := range t.content {
			if last[oid].tid < tid {
				last[oid] = soakVersion{tid, digest}
			}
		}
	}
	maps.DeleteFunc(last, func(oid raidstorage.OID, _ soakVersion) bool { return l.garbage[oid] })
	return last, all
}
