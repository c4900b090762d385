package usage

import (
	"context"
	"maps"
	"slices"

	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/inspect/objgraph"
	"github.com/zeoraid/raidstorage/storage"
)

// state describes the current revisions at one position in the log, and the size of the log up to it.
type state struct {
	graph   *objgraph.Graph
	objects []object // by ID
	blobs   map[objgraph.ID]int64
	// txns has a slot for each transaction that holds a current revision. A pack keeps the metadata of
	// those transactions. Slots are reused, so there are hardly more of them than objects.
	txns []txnSlot
	free []uint32
	slot uint32 // of the last transaction

	transactions, bytes, blobBytes int64
}

type object struct {
	size uint32 // of the data
	txn  uint32 // the slot of its transaction
}

// bytes returns the size of the object's record after a pack, which replaces a back pointer by the data.
func (o object) bytes() int64 { return recordHeader + int64(o.size) }

type txnSlot struct {
	tid      storage.TID
	overhead uint32
	users    uint32
}

func newState(across bool) *state {
	s := &state{graph: objgraph.New(), blobs: make(map[objgraph.ID]int64)}
	if across {
		s.graph = objgraph.NewAcross()
	}
	return s
}

// snapshot returns a copy that must not be changed.
func (s *state) snapshot() *state {
	c := *s
	c.graph = s.graph.Snapshot()
	c.objects = slices.Clone(s.objects)
	c.blobs = maps.Clone(s.blobs)
	c.txns = slices.Clone(s.txns)
	return &c
}

// begin starts the next transaction, which uses a slot at least until the one after it.
func (s *state) begin(tid storage.TID, overhead int64) {
	if s.transactions++; s.transactions > 1 {
		s.release(s.slot)
	}
	if n := len(s.free); n > 0 {
		s.slot, s.free = s.free[n-1], s.free[:n-1]
	} else {
		s.slot, s.txns = uint32(len(s.txns)), append(s.txns, txnSlot{})
	}
	s.txns[s.slot] = txnSlot{tid: tid, overhead: uint32(overhead), users: 1}
}

func (s *state) release(slot uint32) {
	if s.txns[slot].users--; s.txns[slot].users == 0 {
		s.free = append(s.free, slot)
	}
}

// set makes r the current revision of its object.
func (s *state) set(r storage.Record, blobSize int64) objgraph.ID {
	id, o := s.graph.Set(r.OID, r.Data), object{size: uint32(len(r.Data)), txn: s.slot}
	s.txns[s.slot].users++
	if int(id) == len(s.objects) {
		s.objects = append(s.objects, o)
	} else {
		s.release(s.objects[id].txn)
		s.objects[id] = o
		delete(s.blobs, id)
	}
	if blobSize > 0 {
		s.blobs[id] = blobSize
	}
	return id
}

// packModel applies the rules of [storage.Packer] to the state at the pack time. A pack keeps the
// revisions of that state that are reachable from the root or from a later record, and the revisions
// that a later undo record points to.
type packModel struct {
	*state
	through    storage.TID
	walk       *objgraph.Walk
	reused     map[revision]revisionSize
	unreadable bool     // a later record cannot be parsed
	decision   Decision // set by decide

	scanner pickleref.Scanner
	refs    []storage.OID
}

type revision struct {
	oid storage.OID
	tid storage.TID
}

type revisionSize struct{ bytes, blobBytes int64 }

func newPackModel(s *state, through storage.TID) *packModel {
	return &packModel{state: s, through: through, walk: s.graph.Walk(nil), reused: make(map[revision]revisionSize)}
}

// later accounts for a record after the pack time.
func (p *packModel) later(ctx context.Context, r storage.Record, blobSize int64) (err error) {
	if r.Data == nil || len(p.objects) == 0 {
		return nil
	}
	if r.DataTID != 0 && r.DataTID <= p.through {
		p.reused[revision{r.OID, r.DataTID}] = revisionSize{int64(recordHeader + len(r.Data)), blobSize}
	}
	if p.refs, err = p.scanner.References(p.refs[:0], r.Data); err != nil {
		p.unreadable = true
	}
	for _, oid := range p.refs {
		if err := p.walk.From(ctx, oid); err != nil {
			return err
		}
	}
	return nil
}

// collects reports whether the garbage can be determined. The walk must have covered the root.
func (p *packModel) collects() bool {
	root, known := p.graph.Lookup(0)
	return len(p.objects) == 0 || known && p.graph.Exists(root) && p.walk.Unreadable == 0 && !p.unreadable
}

// decide determines the garbage, after the log has been read up to last.
func (p *packModel) decide(ctx context.Context, last storage.TID, opts Options) error {
	if err := p.walk.From(ctx, 0); err != nil {
		return err
	}
	if p.collects() {
		p.decision.Garbage = p.unreached()
	}
	if opts.Decide != nil {
		p.decision = opts.Decide(ctx, min(p.through, last), p.decision.Garbage)
	}
	if !p.collects() && p.decision.Reason == "" {
		p.decision.Refused = true
	}
	return ctx.Err()
}

// unreached returns, in ascending order, the objects that the database does not use itself. It omits those without
// a class, because a pack keeps records that are not pickles (rule K23).
func (p *packModel) unreached() (oids []storage.OID) {
	for i, o := range p.objects {
		id := objgraph.ID(i)
		hasClass := p.graph.ClassName(p.graph.Class(id)) != storage.PackClassUnknown
		if hasClass && p.graph.Exists(id) && !p.walk.Reached(id) {
			if _, reused := p.reused[revision{p.graph.OID(id), p.txns[o.txn].tid}]; !reused {
				oids = append(oids, p.graph.OID(id))
			}
		}
	}
	slices.Sort(oids)
	return oids
}

// removes reports whether an object is garbage.
func (p *packModel) removes(id objgraph.ID) bool {
	if p.walk.Reached(id) {
		return false
	}
	_, found := slices.BinarySearch(p.decision.Garbage, p.graph.OID(id))
	return found
}

// estimate returns what the pack would free. hidden is the average size of a transaction's checksum.
func (p *packModel) estimate(days int, hidden float64) Pack {
	d := p.decision
	e := Pack{
		Days:      days,
		Bytes:     p.bytes,
		BlobBytes: p.blobBytes,
		GC:        d.Reason == "" && !d.Refused,
		Reason:    d.Reason,
		Refused:   d.Refused,
		Kept:      d.Kept,
		Advice:    d.Advice,
	}
	dropped, keptTxns := p.transactions, make([]bool, len(p.txns))
	for i, o := range p.objects {
		id := objgraph.ID(i)
		if !p.graph.Exists(id) {
			continue
		}
		if p.removes(id) {
			e.Objects++
			continue
		}
		delete(p.reused, revision{p.graph.OID(id), p.txns[o.txn].tid})
		e.Bytes -= o.bytes()
		e.BlobBytes -= p.blobs[id]
		if !keptTxns[o.txn] {
			keptTxns[o.txn] = true
			e.Bytes -= int64(p.txns[o.txn].overhead)
			dropped--
		}
	}
	for _, size := range p.reused { // the size of their transactions' metadata is no longer known
		e.Bytes -= size.bytes
		e.BlobBytes -= size.blobBytes
	}
	e.Bytes, e.BlobBytes = max(0, e.Bytes+int64(hidden*float64(dropped))), max(0, e.BlobBytes)
	return e
}
