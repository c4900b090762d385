package memstorage

import (
	"context"
	"maps"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/call/argcheck"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/inspect/nonpickle"
	"github.com/zeoraid/raidstorage/internal/inspect/packtally"
	"github.com/zeoraid/raidstorage/storage"
)

// Pack implements [storage.Packer].
//
// Log entries are immutable, so Pack reads the references of existing
// transactions without a lock. It holds the commit lock only to read the
// transactions committed in the meantime and to drop records. A transaction
// that finishes after Pack has started therefore counts as later than
// opts.Through, whatever its tid.
//
// An object that was garbage at opts.Through and was written again later keeps
// only its later revisions, as in Python's FileStorage, unless one of them
// repeats an earlier revision. The last transaction is kept even if it loses
// all its records, so that LastTID never decreases. A storage that has already
// been packed to a later time has no garbage. Unless References is set, a record
// that is not a pickle is never garbage.
func (s *Storage) Pack(ctx context.Context, opts storage.PackOptions) error {
	if err := argcheck.PackTime(ctx, s, opts); err != nil {
		return err
	}
	h := s.handle()
	db := h.db
	// The lock keeps other operations from rewriting the log.
	if err := h.take(ctx, db.packing); err != nil {
		return err
	}
	defer func() { <-db.packing }()
	p, log, err := s.newPacker(ctx, h, opts)
	if err != nil {
		return err
	}
	if err := p.read(ctx, log); err != nil {
		return err
	}
	if err := h.take(ctx, db.commit); err != nil {
		return err
	}
	defer func() { <-db.commit }()
	if err := p.read(ctx, db.log[len(log):]); err != nil {
		return err
	}
	w := &rewrite{p: p, objects: make(map[storage.OID]*object)}
	w.add(db.log)
	return w.install()
}

// newPacker returns a packer and the current log. The caller holds packing.
func (s *Storage) newPacker(ctx context.Context, h *handle, opts storage.PackOptions) (*packer, []*transaction, error) {
	if err := h.rlock(ctx); err != nil {
		return nil, nil, err
	}
	log, last := h.db.log, h.db.last
	h.db.mu.RUnlock()
	p := &packer{s: s, h: h, through: min(opts.Through, last), gc: opts.GC && !opts.Decided && !packedLater(log, opts.Through),
		packed: make(map[storage.OID]*record), keep: make(map[storage.OID]bool), repeated: make(map[storage.OID]bool)}
	if opts.Decided {
		p.decided, p.intactReplica = true, opts.GC || len(opts.Garbage) > 0
		p.garbage = make(map[storage.OID]bool, len(opts.Garbage))
		for _, oid := range opts.Garbage {
			p.garbage[oid] = true
		}
	}
	return p, log, nil
}

// packedLater reports whether the log was packed to a time after through. If so, references that
// existed at through may be gone.
func packedLater(log []*transaction, through storage.TID) bool {
	later, _ := findTxn(log, through+1)
	if later == len(log) {
		return false
	}
	for _, txn := range log[:later+1] {
		if txn.Status != storage.StatusPacked {
			return false
		}
	}
	return true
}

// packer holds the state of one pack.
type packer struct {
	s             *Storage
	h             *handle
	through       storage.TID
	gc            bool
	decided       bool // see storage.PackOptions
	intactReplica bool // the garbage was found on a replica without damage

	packed  map[storage.OID]*record // the records that were current at through
	keep    map[storage.OID]bool    // reachable objects, if gc is set
	then    map[storage.OID]bool    // objects that were reachable at through
	repeats []*record               // later records that may repeat an earlier one, in order
	// repeated holds, if gc is set, the objects with a later record that repeats earlier data.
	// Their revision at through is kept.
	repeated map[storage.OID]bool
	garbage  map[storage.OID]bool // the objects to drop, if decided is set
}

// read processes further transactions.
func (p *packer) read(ctx context.Context, log []*transaction) error {
	later, _ := findTxn(log, p.through)
	if later < len(log) && log[later].TID == p.through {
		later++
	}
	for _, txn := range log[:later] {
		for i := range txn.records {
			p.packed[txn.records[i].oid] = &txn.records[i]
		}
	}
	if !p.gc {
		return nil
	}
	for _, txn := range log {
		if checksum.IsDamaged(uint64(txn.TID), txn.Extension) { // rule K8
			return &storage.CorruptError{Storage: p.s.Name(), Offset: -1, TID: txn.TID, Reason: checksum.Mismatch}
		}
	}
	isFirst := p.then == nil
	if isFirst {
		if err := p.reach(ctx, []storage.OID{0}); err != nil { // the root object
			return err
		}
		p.then = maps.Clone(p.keep)
	}
	var todo []storage.OID
	for _, txn := range log[later:] {
		for i := range txn.records {
			rec := &txn.records[i]
			refs, err := p.follow(ctx, rec)
			if err != nil {
				return err
			}
			todo = append(todo, refs...)
			repeatsPacked := rec.dataTID != 0 && rec.dataTID <= p.through
			isDeletion := rec.dataTID == 0 && rec.data == nil
			if repeatsPacked {
				p.repeated[rec.oid] = true
			}
			if repeatsPacked || isDeletion {
				p.repeats = append(p.repeats, rec)
			}
		}
	}
	if err := p.reach(ctx, todo); err != nil {
		return err
	}
	if isFirst && p.s.References == nil {
		p.keepNonPickles(ctx)
	}
	return nil
}

// keepNonPickles marks the unreachable objects whose records ZODB cannot have written (rule K23).
func (p *packer) keepNonPickles(ctx context.Context) {
	var kept nonpickle.Kept
	for oid, rec := range p.packed {
		if p.keep[oid] || rec.data == nil {
			continue
		}
		if data, err := pickleref.Decode(&p.s.codecLink, rec.data); err == nil && nonpickle.Is(data) {
			p.keep[oid] = true
			kept.Add(oid)
		}
	}
	nonpickle.Report(ctx, kept)
}

// reach marks the objects in todo, and all that are reachable from them, to be kept.
func (p *packer) reach(ctx context.Context, todo []storage.OID) error {
	for len(todo) > 0 {
		oid := todo[len(todo)-1]
		todo = todo[:len(todo)-1]
		if p.keep[oid] {
			continue
		}
		p.keep[oid] = true
		rec := p.packed[oid]
		if rec == nil { // dangling, or created later and therefore already read
			continue
		}
		refs, err := p.follow(ctx, rec)
		if err != nil {
			return err
		}
		for _, ref := range refs {
			if !p.keep[ref] {
				todo = append(todo, ref)
			}
		}
	}
	return nil
}

// follow returns the oids that rec refers to.
func (p *packer) follow(ctx context.Context, rec *record) ([]storage.OID, error) {
	if err := p.h.alive(ctx); err != nil {
		return nil, err
	}
	if rec.data == nil {
		return nil, nil
	}
	cause := storage.CorruptError{Storage: p.s.Name(), Offset: -1, OID: rec.oid, TID: rec.tid}
	data, err := pickleref.Decode(&p.s.codecLink, rec.data)
	if err != nil {
		cause.Reason = err.Error()
		return nil, &pickleref.OpaqueError{Cause: cause, Codec: err}
	}
	refs, err := p.s.RefersTo(data)
	if err != nil {
		cause.Reason = "cannot read object references: " + err.Error()
		if p.s.References != nil {
			return nil, &pickleref.OpaqueError{Cause: cause, Finder: err}
		}
		if pickleref.Opaque(data) {
			return nil, &pickleref.OpaqueError{Cause: cause}
		}
		return nil, &cause
	}
	return refs, nil
}

// stays reports whether the pack leaves rec in the log.
func (p *packer) stays(rec *record) bool {
	if rec.tid > p.through {
		return true
	}
	wasCurrent := rec.data != nil && p.packed[rec.oid] == rec
	isUnreachable := p.gc && !p.keep[rec.oid] && !p.repeated[rec.oid]
	return wasCurrent && !p.garbage[rec.oid] && !isUnreachable
}

// rewrite holds the packed log and objects. It is built concurrently with reads, and installed
// atomically.
type rewrite struct {
	p           *packer
	log         []*transaction
	objects     map[storage.OID]*object
	bytes, live int64
}

// add appends further transactions. All transactions up to the pack time must be passed in one
// call.
func (w *rewrite) add(log []*transaction) {
	p := w.p
	for n, old := range log {
		txn := old
		if old.TID <= p.through {
			last := n == len(log)-1 || p.decided && log[n+1].TID > p.through
			showsDamage := !p.intactReplica && checksum.IsDamaged(uint64(old.TID), old.Extension) // rule K19
			if txn = p.shrink(old); len(txn.records) == 0 && !last && !showsDamage {
				continue
			}
		}
		txn = p.detach(txn, w.objects)
		for i := range txn.records {
			w.addRecord(&txn.records[i])
		}
		if txn != old { // an iteration may be reading old
			txn.bytes = txn.size()
		}
		w.bytes += txn.bytes
		w.log = append(w.log, txn)
	}
}

func (w *rewrite) addRecord(rec *record) {
	obj := w.objects[rec.oid]
	if obj == nil {
		obj = &object{}
		obj.revs = obj.first[:0]
		w.objects[rec.oid] = obj
	} else if obj.revs[len(obj.revs)-1].data != nil {
		w.live--
	}
	if rec.data != nil {
		w.live++
	}
	obj.revs = append(obj.revs, rec)
}

// install replaces the database's log and objects. The caller holds the commit lock.
func (w *rewrite) install() error {
	db := w.p.h.db
	db.mu.Lock()
	defer db.mu.Unlock()
	if w.p.h.closed.Load() {
		return storage.ErrClosed
	}
	if later, _ := findTxn(db.log, w.p.through+1); later > 0 {
		db.packed = max(db.packed, db.log[later-1].TID)
	}
	db.log = w.log
	db.objects = w.objects
	db.bytes = w.bytes
	db.live = w.live
	db.rewrites++
	db.stamper.Renew()
	return nil
}

// shrink returns what remains of a transaction at or before the pack time.
func (p *packer) shrink(old *transaction) *transaction {
	txn := &transaction{Meta: old.Meta}
	txn.Status = storage.StatusPacked
	for i := range old.records {
		if p.stays(&old.records[i]) {
			txn.records = append(txn.records, old.records[i])
		}
	}
	txn.records = slices.Clip(txn.records)
	return txn
}

// detach returns txn without back pointers to dropped records, copying it if necessary. objects
// holds what remains of the earlier transactions.
func (p *packer) detach(txn *transaction, objects map[storage.OID]*object) *transaction {
	copied := false
	for i := range txn.records {
		rec := &txn.records[i]
		if rec.dataTID == 0 {
			continue
		}
		if src, _ := objects[rec.oid].before(rec.dataTID + 1); src != nil && src.tid == rec.dataTID {
			continue
		}
		if !copied { // an iteration may be reading the original
			txn = &transaction{Meta: txn.Meta, records: slices.Clone(txn.records)}
			copied = true
		}
		txn.records[i].dataTID = 0
	}
	return txn
}

var _ storage.PackEstimator = (*Storage)(nil)

// EstimatePack implements [storage.PackEstimator]. It builds the packed log
// as Pack would, and then discards it.
func (s *Storage) EstimatePack(ctx context.Context, opts storage.PackOptions) (storage.PackEstimate, error) {
	none := storage.PackEstimate{Through: opts.Through}
	h := s.handle()
	if err := h.take(ctx, h.db.packing); err != nil {
		return none, err
	}
	defer func() { <-h.db.packing }()
	p, log, err := s.newPacker(ctx, h, opts)
	if err != nil {
		return none, err
	}
	if err := p.read(ctx, log); err != nil {
		return none, err
	}
	var t packtally.Tally
	var before int64
	for _, txn := range log {
		if err := h.alive(ctx); err != nil {
			return none, err
		}
		before += txn.bytes
		for i := range txn.records {
			if rec := &txn.records[i]; !p.stays(rec) {
				var size int64
				if rec.dataTID == 0 {
					size = int64(len(rec.data))
				}
				t.Drop(rec.data != nil && p.packed[rec.oid] == rec, size, rec.data)
			}
		}
	}
	w := &rewrite{p: p, objects: make(map[storage.OID]*object)}
	w.add(log)
	return t.Estimate(opts.Through, before-w.bytes), nil
}
