package archive_test

// The oracle of the damage campaign. It knows the journal of the commits, which objects are damaged,
// and the keys and documents of docs/develop/archive-format.md. It shares no code with the archive.

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/storage"
)

// The checks, by the name that a failure reports.
const (
	checkExact           = "a restore is exact"
	checkBlobKept        = "an archived blob is never replaced by a worse one"
	checkWarns           = "the server warns if the source differs from the archive"
	checkVerified        = "verified means that a restore succeeds"
	checkRestorable      = "restorable means that a restore succeeds"
	checkDelivers        = "a restore delivers what the intact objects allow"
	checkNames           = "a restore names what is missing"
	checkRetention       = "the retention period stays restorable"
	checkHeals           = "the archiver heals the archive"
	checkResumes         = "an interrupted base is continued"
	checkNoLeftoverParts = "an interrupted base leaves no parts behind"
	checkUploadOnce      = "an intact blob is not uploaded again"
	checkFullStore       = "a full store recovers"
	checkTwoBases        = "expiry precedes a third base"
)

// journalTxn is a committed transaction.
type journalTxn struct {
	tid     storage.TID
	records map[storage.OID][]byte
	blob    *journalBlob // of each record that equals blobRecord; may be nil
}

// journalBlob is the contents of the blobs of one transaction. No other transaction has the same.
type journalBlob struct {
	tid  storage.TID
	data []byte
	// safe is set while the latest state must have the blob: it has been archived intact, and the
	// archive's object and the source's copy have not both been damaged.
	safe bool
	// gaps is set if it has been unsafe at any time, so that some bases and segments may lack it.
	gaps bool
	// rotted is what the source held when the archive lost the blob, or its last reference to it.
	rotted [][]byte
	// orphaned is set if the archive has lost its last reference to the blob, and rule B6 may forbid
	// reusing the object. That allows one more upload.
	orphaned bool
}

// span is the transactions with after < tid ≤ through in one object.
type span struct {
	key            string
	after, through storage.TID
}

// modelBase is a complete base.
type modelBase struct {
	dir, root string
	completed time.Time
	from      storage.TID
	parts     []span
}

func mustTID(text string) storage.TID {
	tid, err := storage.ParseTID(text)
	if err != nil {
		panic(err)
	}
	return tid
}

func (s storeState) decode(key string, v any) {
	if err := json.Unmarshal(s.documents[key], v); err != nil {
		panic(fmt.Sprint(key, ": ", err))
	}
}

// rootOf returns the first ancestor of the run with which name starts.
func (s storeState) rootOf(name string) string {
	id := name[:len("00000001-0123abcd")]
	var run struct{ Root string }
	s.decode("runs/"+id+".json", &run)
	return cmp.Or(run.Root, id)
}

// bases returns the bases that have not expired, oldest first. Damage to a document loses nothing,
// because the campaign never damages both of its copies.
func (s storeState) bases() (bases []modelBase) {
	for key := range s.documents {
		if objectKind(key) != "manifest" {
			continue
		}
		var m struct {
			First, Horizon string
			Parts          []struct{ Name, Through string }
		}
		s.decode(key, &m)
		b := modelBase{dir: path.Dir(key), root: s.rootOf(path.Base(path.Dir(key))), from: max(mustTID(m.First), mustTID(m.Horizon)),
			completed: s.objects[key].at}
		if at := s.objects[s.otherCopyOf(key)].at; b.completed.IsZero() || !at.IsZero() && at.Before(b.completed) {
			b.completed = at
		}
		var after storage.TID
		for _, p := range m.Parts {
			b.parts = append(b.parts, span{path.Join(b.dir, p.Name), after, mustTID(p.Through)})
			after = mustTID(p.Through)
		}
		if !b.completed.IsZero() || s.injuries[key].how != "" && s.intact(b.parts[0].key) {
			bases = append(bases, b)
		}
	}
	slices.SortFunc(bases, func(a, b modelBase) int { return cmp.Or(a.completed.Compare(b.completed), cmp.Compare(a.dir, b.dir)) })
	return bases
}

// log returns the intact segments of the runs that descend from root, in ascending order.
func (s storeState) log(root string) (log []span) {
	for key := range s.objects {
		if objectKind(key) == "segment" && s.intact(key) && s.rootOf(path.Base(path.Dir(key))) == root {
			f := strings.Split(path.Base(key), "-")
			log = append(log, span{key, mustTID(f[0]), mustTID(f[1])})
		}
	}
	slices.SortFunc(log, func(a, b span) int { return cmp.Compare(a.after, b.after) })
	return log
}

// reach returns the last transaction that the intact objects allow to restore from b.
func (s storeState) reach(b modelBase) (reach storage.TID) {
	for _, p := range b.parts {
		if !s.intact(p.key) {
			return reach
		}
		reach = p.through
	}
	for _, seg := range s.log(b.root) {
		if seg.after <= reach {
			reach = max(reach, seg.through)
		}
	}
	return reach
}

// allows reports whether the intact objects suffice to restore the records as of tid.
func (s storeState) allows(tid storage.TID) bool {
	return slices.ContainsFunc(s.bases(), func(b modelBase) bool { return b.from <= tid && tid <= s.reach(b) })
}

// holds reports whether an intact segment or part has the transaction tid.
func (s storeState) holds(tid storage.TID) bool {
	return slices.ContainsFunc(s.bases(), func(b modelBase) bool {
		return slices.ContainsFunc(append(s.log(b.root), b.parts...), func(x span) bool { return s.intact(x.key) && x.after < tid && tid <= x.through })
	})
}

// verified reports whether the latest recorded verification of b is a success.
func (s storeState) verified(b modelBase) (ok bool) {
	var latest string
	for key := range s.objects {
		result, at, _ := strings.Cut(path.Base(key), "-")
		if path.Dir(key) == b.dir && (result == "verified" || result == "failed") && at > latest {
			latest, ok = at, result == "verified"
		}
	}
	return ok
}

// injured reports whether an object with the contents b is damaged.
func (s storeState) injured(b *journalBlob) bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(s.injuries)), func(in injury) bool { return in.blob == b })
}

// outcome is the result of a restore.
type outcome struct {
	err     error
	tid     storage.TID
	damage  []error // that the restore worked around
	lacking map[*journalBlob]bool
	intact  map[*journalBlob]bool
}

func readOnly(s storeState) *faultyStore {
	store := newFaultyStore(s)
	store.readOnly = true
	return store
}

// restoreFrom restores as another machine would, and checks that all that it gets is in the journal.
func (c *campaign) restoreFrom(store *faultyStore, target archive.Target) (out outcome) {
	out.lacking, out.intact = make(map[*journalBlob]bool), make(map[*journalBlob]bool)
	a, err := archive.Open(c.Context(), store, c.cfg.Options)
	if err != nil {
		return outcome{err: err}
	}
	p, err := a.Resolve(c.Context(), target)
	if err != nil {
		return outcome{err: err}
	}
	sum, err := p.Check(c.Context())
	if err != nil {
		return outcome{err: err}
	}
	got := make(map[storage.TID]map[storage.OID]bool)
	var horizon storage.TID
	for txn, err := range p.Iterate(c.Context(), 0, storage.MaxTID) {
		if err == nil {
			got[txn.TID], err = c.compareTxn(txn, &out)
		}
		if err != nil {
			return outcome{err: err}
		}
		if txn.TID <= out.tid {
			c.breaks(checkExact, "transaction %v follows %v", txn.TID, out.tid)
		}
		if out.tid = txn.TID; txn.Status == storage.StatusPacked {
			horizon = txn.TID
		}
	}
	if out.tid != p.TID || horizon > c.packed || target.At != 0 && out.tid > target.At {
		c.breaks(checkExact, "the restore of %+v announces %v, ends at %v and is packed through %v", target, p.TID, out.tid, horizon)
	}
	if len(out.lacking) > 0 && sum.LostBlobs == 0 && !target.AllowMissingBlobs {
		c.breaks(checkNames, "the restore lacks %d blobs, and reports %+v", len(out.lacking), sum)
	}
	c.checkComplete(got, horizon, out.tid)
	out.damage = p.Damage()
	return out
}

// compareTxn compares a restored transaction with the journal, and returns its objects.
func (c *campaign) compareTxn(txn *storage.Transaction, out *outcome) (map[storage.OID]bool, error) {
	i := slices.IndexFunc(c.journal, func(j journalTxn) bool { return j.tid == txn.TID })
	if i < 0 || string(txn.Description) != fmt.Sprint(i) {
		c.Fatalf("%s: transaction %v %q was never committed", checkExact, txn.TID, txn.Description)
	}
	want, oids := c.journal[i], make(map[storage.OID]bool)
	for r, err := range txn.Records {
		if err != nil {
			return nil, err
		}
		if oids[r.OID] = true; !bytes.Equal(r.Data, want.records[r.OID]) || (r.OpenBlob != nil) != (string(r.Data) == blobRecord) {
			c.Fatalf("%s: object %v in transaction %v differs", checkExact, r.OID, txn.TID)
		}
		if r.OpenBlob == nil {
			continue
		}
		c.buffer.Reset()
		blob, err := r.OpenBlob(c.Context())
		if err == nil {
			_, err = io.Copy(&c.buffer, blob)
			blob.Close()
		}
		same := func(data []byte) bool { return bytes.Equal(data, c.buffer.Bytes()) }
		switch _, lost := errors.AsType[*storage.NotFoundError](err); {
		case err != nil && !lost:
			return nil, err
		case lost:
			out.lacking[want.blob] = true
		case same(want.blob.data):
			out.intact[want.blob] = true
		case !slices.ContainsFunc(want.blob.rotted, same):
			c.breaks(checkBlobKept, "the blob of object %v in transaction %v has wrong bytes", r.OID, txn.TID)
		}
	}
	return oids, nil
}

// checkComplete checks that a restore has the state at its horizon, and every later record.
func (c *campaign) checkComplete(got map[storage.TID]map[storage.OID]bool, horizon, last storage.TID) {
	superseded := make(map[storage.OID]bool)
	for _, txn := range slices.Backward(c.journal) {
		for oid := range txn.records {
			if txn.tid <= last && !superseded[oid] && !got[txn.tid][oid] {
				c.breaks(checkExact, "the restore through %v, packed through %v, lacks object %v of %v", last, horizon, oid, txn.tid)
				return
			}
			superseded[oid] = superseded[oid] || txn.tid <= horizon
		}
	}
}

// checkDelivery restores tid, or the latest state if that is 0, and compares the result with what the
// intact objects allow. fresh is the most recent damage, if any.
func (c *campaign) checkDelivery(s storeState, tid storage.TID, fresh injury) {
	want := cmp.Or(tid, c.last())
	out := c.restoreFrom(readOnly(s), archive.Target{At: tid})
	if out.err != nil && tid == 0 {
		named := strings.Contains(out.err.Error(), fresh.key) || fresh.how == harmDeleted && strings.Contains(out.err.Error(), "missing") ||
			slices.ContainsFunc(slices.Collect(maps.Keys(s.injuries)), func(key string) bool { return strings.Contains(out.err.Error(), key) })
		if !named || !errors.Is(out.err, archive.ErrDamaged) && !errors.Is(out.err, archive.ErrMissingBlob) {
			c.breaks(checkNames, "%s: %v", fresh, out.err)
		}
	}
	if out.err != nil && slices.ContainsFunc(c.journal, func(j journalTxn) bool { return j.tid <= want && j.blob != nil && s.injured(j.blob) }) {
		out = c.restoreFrom(readOnly(s), archive.Target{At: tid, AllowMissingBlobs: true})
	}
	switch {
	case s.allows(want) && (out.err != nil || out.tid != want):
		c.breaks(checkDelivers, "%s: the restore of %v ends at %v: %v", fresh, want, out.tid, out.err)
	case out.err == nil && out.tid != want && tid == 0 && s.holds(want): // the loss of the last segment leaves no trace
		c.breaks(checkNames, "%s: the latest state is %v, but the restore ends at %v without an error", fresh, want, out.tid)
	}
	for b := range out.lacking {
		if !b.gaps && !s.injured(b) {
			c.breaks(checkBlobKept, "%s: the restore of %v lacks the blob of %v", fresh, want, b.tid)
		}
	}
}

func (in injury) String() string {
	if in.how == "" {
		return "no new damage"
	}
	return fmt.Sprintf("%s %s (%s)", objectKind(in.key), in.how, in.key)
}

// checkVerification checks a report that the archive is verified.
func (c *campaign) checkVerification(s storeState, by string) {
	if out := c.restoreFrom(readOnly(s), archive.Target{}); out.err != nil {
		c.breaks(checkVerified, "%s reports success with %v, but: %v", by, slices.Collect(maps.Values(s.injuries)), out.err)
	}
}

// verify runs a verification, and checks its result and what the archive then calls restorable.
func (c *campaign) verify(a *archive.Archive, store *faultyStore, full bool) {
	report, err := a.Verify(c.Context(), archive.VerifyOptions{Full: full})
	s := store.state()
	if err == nil {
		c.checkVerification(s, fmt.Sprintf("Verify (full: %v)", full))
	}
	if err == nil || !report.Recorded {
		return
	}
	if a, err = archive.Open(c.Context(), readOnly(s), c.cfg.Options); err != nil {
		return
	}
	timelines, err := a.Timelines(c.Context())
	c.ok(err)
	for _, t := range timelines {
		if n := len(t.Ranges); t.Run == report.Run && n > 0 && t.Ranges[n-1].Through == t.Last && t.Damage == "" {
			if out := c.restoreFrom(readOnly(s), archive.Target{Run: t.Run}); out.err != nil {
				c.breaks(checkRestorable, "after the verification %+v the archive reports %+v, but: %v", report, t, out.err)
			}
		}
	}
}

// noteLostReferences records the blobs that no intact segment names any more.
func (c *campaign) noteLostReferences(s storeState, fresh injury) {
	bases := s.bases()
	for _, txn := range c.journal {
		data, spoiled := c.source.spoiled[txn.tid]
		if txn.blob == nil || !spoiled && objectKind(fresh.key) != "segment" || s.holds(txn.tid) {
			continue
		}
		if spoiled {
			txn.blob.safe, txn.blob.gaps, txn.blob.rotted = false, true, append(txn.blob.rotted, data)
		}
		// The loss of the last segment looks like a crash before its upload.
		if spoiled || !s.holds(c.last()) || txn.tid.Time().Before(bases[len(bases)-1].completed) {
			txn.blob.orphaned = true
		}
	}
}

// checkBaseStart checks the contents of the store at the start of a base.
func (c *campaign) checkBaseStart(s storeState) {
	c.noteLostReferences(s, injury{})
	bases := s.bases()
	for i, b := range bases {
		if i > 0 && !c.cfg.NoExpire && !c.healing && bases[i-1].root == b.root && bases[len(bases)-1].root == b.root &&
			s.verified(b) && s.reach(b) >= b.from && s.at.Sub(b.completed) > c.cfg.Retention {
			c.breaks(checkTwoBases, "a base starts at %v, although %s of %v has replaced %s", s.at, b.dir, b.completed, bases[i-1].dir)
		}
	}
}

// healthProblem returns why the archive is not healthy, or nil and the restore of the latest state.
func (c *campaign) healthProblem() (outcome, error) {
	s, status := c.faulty.state(), c.server.Status()
	if status.Archived != c.last() || status.Restorable.Through != c.last() {
		return outcome{}, fmt.Errorf("the last transaction is %v, and the status is %+v", c.last(), status)
	}
	for key, in := range s.injuries {
		// A write to a replaced timeline would postpone its expiry.
		if s.intact(s.otherCopyOf(key)) && (objectKind(key) == "header" || s.rootOf(strings.Split(originalOf(key), "/")[1]) == s.rootOf(status.Run)) {
			return outcome{}, fmt.Errorf("only one copy is left: %s", in)
		}
	}
	// A blob that neither side has intact may be missing, and may keep an alert raised.
	beyondRepair := c.beyondRepair(s)
	mayDiffer := len(c.source.spoiled) > 0 || slices.ContainsFunc(c.journal, func(j journalTxn) bool { return j.blob != nil && len(j.blob.rotted) > 0 })
	for _, alert := range status.Alerts {
		if alert.Kind != archive.AlertLostBlobs && !beyondRepair && (alert.Kind != archive.AlertBlobsDiffer || !mayDiffer) {
			return outcome{}, fmt.Errorf("alert %+v", alert)
		}
	}
	out := c.restoreFrom(readOnly(s), archive.Target{AllowMissingBlobs: beyondRepair})
	if out.err != nil || out.tid != c.last() {
		return out, fmt.Errorf("the restore of %v ends at %v: %v", c.last(), out.tid, out.err)
	}
	if len(out.damage) > 0 && !beyondRepair && !c.cfg.NoExpire {
		return out, errors.Join(out.damage...)
	}
	for b := range out.lacking {
		if _, spoiled := c.source.spoiled[b.tid]; !spoiled && c.inSource(b) || b.safe && s.injured(b) {
			return out, fmt.Errorf("the latest state lacks the blob of %v", b.tid)
		}
	}
	return out, nil
}
