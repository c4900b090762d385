package archive

// A backend without checksums returns a flipped bit without an error, while the archive has checksums of its own. So a
// difference between them counts against the archive only if the other backends confirm it (rule B21).

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"iter"
	"maps"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/health"
	"github.com/zeoraid/raidstorage/storage"
)

// maxDisputes bounds the transactions that one pass over the log looks up on every backend.
const maxDisputes = 100

// outline is a transaction without its data. One that a log lacks has only its tid.
type outline struct {
	tid               storage.TID
	user, description string
	records           map[storage.OID]recordSum // the last one of each object
	packed, damaged   bool
}

type recordSum struct {
	size int
	crc  uint32
}

func sumOf(r storage.Record) recordSum { return recordSum{len(r.Data), crc32.ChecksumIEEE(r.Data)} }

// newOutline returns the outline of txn without its records.
func newOutline(txn *storage.Transaction) outline {
	return outline{txn.TID, string(txn.User), string(txn.Description), make(map[storage.OID]recordSum),
		txn.Status == storage.StatusPacked, compare.IsDamaged(txn)}
}

func readOutline(txn *storage.Transaction) (outline, error) {
	o := newOutline(txn)
	for r, err := range txn.Records {
		if err != nil {
			return o, err
		}
		o.records[r.OID] = sumOf(r)
	}
	return o, nil
}

// findOutline returns the outline of the transaction tid in log.
func findOutline(log transactions, tid storage.TID) (outline, error) {
	for txn, err := range log {
		if err != nil {
			return outline{}, err
		} else if txn.TID == tid {
			return readOutline(txn)
		}
	}
	return outline{tid: tid}, nil
}

func (o outline) exists() bool { return o.records != nil }

func (o outline) sameMeta(other outline) bool {
	return o.user == other.user && o.description == other.description
}

// difference is how a transaction of the source differs from the archived one.
type difference int

const (
	equal    difference = iota // apart from a pack of the source, or from known damage
	fuller                     // it has records that a pack had removed
	altered                    // in a way that a flipped bit can explain
	reshaped                   // the length of a record has changed
)

func (o outline) differenceFrom(archived outline) (d difference) {
	switch {
	case o.damaged || archived.damaged || !o.exists() && (o.packed || !archived.exists()):
		return equal
	case !archived.exists() && archived.packed:
		return fuller
	case o.exists() != archived.exists() || !o.sameMeta(archived):
		d = altered
	}
	added := make(map[recordSum]bool)
	for oid, sum := range o.records {
		switch theirs, ok := archived.records[oid]; {
		case !ok && archived.packed:
			d, added[sum] = max(d, fuller), true
		case ok && sum.size != theirs.size && min(sum.size, theirs.size) > 0: // a zeroed pointer looks like a deletion
			return reshaped
		case !ok || sum != theirs:
			d = altered
		}
	}
	for oid, sum := range archived.records {
		if _, ok := o.records[oid]; !ok && (!o.packed || added[sum]) { // the bit may be in the oid
			return altered
		}
	}
	return d
}

// backendsOf returns the backends of a mirror by name, or else s itself.
func backendsOf(s storage.Storage) map[string]storage.Storage {
	_, isMirror := s.(mirror) // a wrapper must not be bypassed
	if m := health.LocalOf(s); m != nil && isMirror {
		return m.Replicas()
	}
	return map[string]storage.Storage{s.Name(): s}
}

// firstUnpacked returns the tid from which no pack has changed s.
func firstUnpacked(ctx context.Context, s storage.Storage) (storage.TID, error) {
	horizon, err := compare.PackHorizon(ctx, s)
	if err != nil || horizon == 0 {
		return 0, err
	}
	// The pack may also have dropped the transactions that followed the horizon.
	next, _, err := compare.FirstFrom(ctx, s, horizon+1, storage.MaxTID)
	return cmp.Or(next, storage.MaxTID), err
}

// verdict is what the backends say about an archived transaction.
type verdict struct {
	difference        // the greatest
	backend    string // which has it
	supported  bool   // a backend agrees with the archive
	confirmed  bool   // none does, and decay does not explain that
}

// dispute is a transaction in which a backend differs from the archive, without a confirmation.
type dispute struct {
	TID     hexTID `json:"tid"`
	Backend string `json:"backend"`
}

func (d dispute) err() error {
	return newError(errCorruptSource, `the archive keeps its version; compare the backends with "zeoraid verify", and repair or replace the wrong one`,
		"backend %s differs from the archive in transaction %s, and no other backend confirms that", d.Backend, when(d.TID.tid()))
}

// judge compares an archived transaction with each backend of source.
func judge(ctx context.Context, source storage.Storage, archived outline) (v verdict, _ error) {
	ctx, tid, backends := loadhint.IgnoreBlobs(ctx), archived.tid, backendsOf(source)
	if len(backends) == 0 {
		return v, &storage.UnavailableError{Need: 1}
	}
	var dissent []outline
	for _, name := range slices.Sorted(maps.Keys(backends)) {
		backend := backends[name]
		o, err := findOutline(logUntilDamage(ctx, backend, tid, tid), tid)
		if err == nil && !o.exists() {
			var first storage.TID
			first, err = firstUnpacked(ctx, backend)
			o.packed = tid < first
		}
		if o.damaged || errtype.Is[*storage.CorruptError](err) {
			continue
		} else if err != nil {
			return v, fmt.Errorf("read %s: %w", name, err)
		}
		d := o.differenceFrom(archived)
		if d == equal {
			v.supported = true
			continue
		}
		if d > v.difference {
			v.difference, v.backend = d, name
		}
		isRepeated := slices.ContainsFunc(dissent, func(other outline) bool {
			return o.sameMeta(other) && maps.Equal(o.records, other.records)
		})
		v.confirmed = v.confirmed || isRepeated || d == reshaped && len(backends) == 1
		dissent = append(dissent, o)
	}
	v.confirmed = v.confirmed && !v.supported
	return v, nil
}

// archivedLog is a position in an archived log. It must be closed.
type archivedLog struct {
	next  func() (*storage.Transaction, error, bool)
	close func()
	txn   *storage.Transaction // nil at the end
	used  bool                 // seek has returned txn
}

func openArchivedLog(log transactions) *archivedLog {
	l := &archivedLog{used: true}
	l.next, l.close = iter.Pull2(log)
	return l
}

// seek advances to the transaction tid, and returns its outline. It calls skipped for the transactions before it.
func (l *archivedLog) seek(tid storage.TID, skipped func(*storage.Transaction) error) (_ outline, err error) {
	for ; l.used || l.txn != nil && l.txn.TID < tid; l.used = false {
		if !l.used {
			err = skipped(l.txn)
		}
		if err == nil {
			l.txn, err, _ = l.next()
		}
		if err != nil {
			return outline{}, err
		}
	}
	if l.used = l.txn != nil && l.txn.TID == tid; l.used {
		return readOutline(l.txn)
	}
	// A pack also drops the transactions that directly follow the last one that it marks.
	return outline{tid: tid, packed: true}, nil
}

var errEnoughDisputes = errors.New("too many transactions differ")

// compareLogs compares the restored point with the source. Only an archiver compares the packed transactions too.
func (v *verifier) compareLogs(ctx context.Context, restored storage.Storage) error {
	source, from := v.opts.Source, storage.TID(0)
	unpacked, err := firstUnpacked(ctx, source)
	if err != nil {
		return err
	}
	v.disputes = nil
	if !v.ofArchiver {
		from = max(unpacked, v.point.Horizon+1)
	}
	log := openArchivedLog(restored.Iterate(ctx, from, v.point.TID))
	defer log.close()
	lacking := func(txn *storage.Transaction) error {
		if txn.TID < unpacked {
			return nil
		}
		archived, err := readOutline(txn)
		if err != nil {
			return err
		}
		return v.settle(ctx, outline{tid: txn.TID}, archived)
	}
	for txn, err := range verifiedLog(loadhint.IgnoreBlobs(ctx), source, from, v.point.TID) {
		var live, archived outline
		if err == nil {
			live, err = readOutline(txn)
		}
		if err == nil {
			archived, err = log.seek(live.tid, lacking)
		}
		if err == nil && (archived.exists() || !v.unordered) {
			err = v.settle(ctx, live, archived)
		}
		if err != nil {
			return onlyIf(err != errEnoughDisputes, err)
		}
	}
	_, err = log.seek(storage.MaxTID, lacking)
	return onlyIf(err != errEnoughDisputes, err)
}

// settle compares two versions of a transaction. It returns errOutdated if the archived one is wrong.
func (v *verifier) settle(ctx context.Context, live, archived outline) error {
	if d := live.differenceFrom(archived); d == equal || d == fuller && v.unevenlyPacked {
		return nil
	}
	source := v.opts.Source
	if last, err := source.LastTID(ctx); err != nil || last < archived.tid {
		return cmp.Or(err, fmt.Errorf("%s was truncated during the comparison", source.Name()))
	}
	found, err := judge(ctx, source, archived)
	needsNoConfirmation := !v.ofArchiver || v.full && found.difference == fuller
	switch {
	case err != nil || found.difference == equal:
		return err
	case found.confirmed || needsNoConfirmation && !found.supported:
		return outdated("the restored log differs from %s at %s", source.Name(), when(archived.tid))
	case found.difference == fuller:
		v.unevenlyPacked = true
		return nil
	}
	v.disputes = append(v.disputes, dispute{hexTID(archived.tid), found.backend})
	return onlyIf(len(v.disputes) >= maxDisputes, errEnoughDisputes)
}

// recheckDisputes forgets the disputes that a repair or a pack has ended.
func (s *session) recheckDisputes(ctx context.Context) error {
	if len(s.upkeep.disputes) == 0 {
		return nil
	}
	p, err := s.a.Resolve(ctx, Target{Run: s.run.id})
	if err != nil {
		return ctx.Err() // the other tasks repair the archive
	}
	s.setDisputes(slices.DeleteFunc(slices.Clone(s.upkeep.disputes), func(d dispute) bool {
		archived, err := findOutline(p.Iterate(ctx, d.TID.tid(), d.TID.tid()), d.TID.tid())
		if err != nil {
			return false
		}
		found, err := judge(ctx, s.source.Storage, archived)
		return err == nil && found.difference < altered
	}))
	return ctx.Err()
}

// addDisputes keeps the earlier ones, because a pass over the log reads only one backend.
func (s *session) addDisputes(found ...dispute) {
	all := slices.Clone(s.upkeep.disputes)
	for _, d := range found {
		if !slices.Contains(all, d) && len(all) < maxDisputes {
			s.log.Warn("backend differs from the backup", "backend", d.Backend, "tid", d.TID.tid())
			all = append(all, d)
		}
	}
	s.setDisputes(all)
}

func (s *session) setDisputes(all []dispute) {
	var alert error
	s.upkeep.disputes = all
	if len(all) > 0 {
		alert = all[0].err()
	}
	s.state.update(func(st *state) { st.disputed = alert })
}
