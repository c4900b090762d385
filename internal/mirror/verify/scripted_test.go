package verify_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/mirror/verify"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/inventory"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/internal/state/damage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// A script describes the replicas of a mirror with one transaction, such as "evil wrong | good right". The first word
// for each replica is the data of the only record. "good" is what was committed, data that begins with "!" is no valid
// record, and data that ends with "+" has extra bytes. "blob=good" is a record with that blob, and "blob=" one whose file is
// missing. "-" means that the replica lacks the transaction. Any of these traits may follow:
const (
	// The transaction:
	traitRight    = "right"    // is unchanged since its commit
	traitWrong    = "wrong"    // fails its checksum, unless the record is given the committed data
	traitTwice    = "twice"    // and even then
	traitMarked   = "marked"   // has the damage mark
	traitRenamed  = "renamed"  // has another user
	traitExtended = "extended" // has another extension
	traitReuses   = "reuses"   // points to earlier data, which its checksum does not cover
	traitPacked   = "packed"

	// The blob:
	traitLost      = "lost"      // fails its sums, and no intact copy is found
	traitUndecided = "undecided" // likewise, but a person may have replaced it
	traitPostponed = "postponed" // fails its sums, and a copy that may be intact is unreachable
	traitWithheld  = "withheld"  // likewise, and its reads fail meanwhile
	traitSummed    = "summed"    // is known to have sums
	traitSetAside  = "setaside"  // has the committed contents among its old files
	traitChanges   = "changes"   // gets another stamp whenever a blob is staged

	// The storage:
	traitPlain      = "plain"      // has neither checksums nor repairs, like a ZEO server
	traitUnmarked   = "unmarked"   // does not mark a transaction that fails its checksum
	traitUnprovable = "unprovable" // fails when it is asked to try other data
	traitRefuses    = "refuses"    // fails to repair a record
	traitKeepsMark  = "keepsmark"  // fails to clear the damage mark
	traitStuck      = "stuck"      // acknowledges the repair of a record, but keeps the data
	traitFlawed     = "flawed"     // has a wrong pointer in another transaction
	traitUnscanned  = "unscanned"  // meets a bad sector when it lists its objects
	traitBroken     = "broken"     // fails every read
	traitCorrupt    = "corrupt"    // fails every read, and blames its data
	traitUnloadable = "unloadable" // fails only its loads
	traitBehind     = "behind"     // loads an earlier revision
	traitFlaky      = "flaky"      // fails to read a transaction without its blobs
	traitDigests    = "digests"    // hashes its log, in which an empty transaction follows
	traitMisreads   = "misreads"   // returns other data once

	// The backend:
	traitAbsent      = "absent"  // is not in sync
	traitFollows     = "follows" // is asynchronous
	traitJoins       = "joins"   // is in sync only after the verification has started
	traitLeaves      = "leaves"  // is in sync only until then
	traitUnconfirmed = "unconfirmed"
	traitUnpacked    = "unpacked"
)

const (
	scriptedOID storage.OID = 1
	scriptedTID storage.TID = 1000
)

// scriptedReplica is a replica and its storage.
type scriptedReplica struct {
	unscripted
	m          *scriptedMirror
	name       string
	traits     map[string]bool
	data, blob string
	hasBlob    bool
	version    int // of the blob's file
	earlier    int // the number of transactions before scriptedTID, all of which have the damage mark
	adopted    sumkeeper.Verification
	failure    error
}

// unscripted supplies the methods that a verification does not call.
type unscripted struct {
	storage.Storage
	sumkeeper.Keeper
}

func parseReplica(script string) *scriptedReplica {
	words := strings.Fields(script)
	r := &scriptedReplica{data: words[0], traits: make(map[string]bool)}
	if blob, ok := strings.CutPrefix(words[0], "blob="); ok {
		r.data, r.blob, r.hasBlob = blobRecord, blob, true
	}
	for _, trait := range words[1:] {
		r.traits[trait] = true
	}
	return r
}

func (r *scriptedReplica) is(traits ...string) bool {
	return slices.ContainsFunc(traits, func(trait string) bool { return r.traits[trait] })
}

func (r *scriptedReplica) Name() string                  { return r.name }
func (r *scriptedReplica) Failed() bool                  { return r.failure != nil }
func (r *scriptedReplica) Fail(reason error)             { r.failure = reason }
func (r *scriptedReplica) AwaitReleases(context.Context) {}
func (r *scriptedReplica) CountRepair()                  {}

func (r *scriptedReplica) Storage() storage.Storage {
	if r.is(traitPlain) {
		return plainScripted{r, r}
	}
	return r
}

type plainScripted struct {
	storage.Storage
	storage.BlobLoader
}

func (r *scriptedReplica) LastTID(context.Context) (storage.TID, error) { return scriptedTID, nil }

func (r *scriptedReplica) readError() error {
	switch {
	case r.is(traitBroken):
		return storagetest.ErrInjected
	case r.is(traitCorrupt):
		return &storage.CorruptError{}
	}
	return nil
}

func (r *scriptedReplica) LoadBefore(context.Context, storage.OID, storage.TID) (storage.Revision, error) {
	switch {
	case r.is(traitUnloadable):
		return storage.Revision{}, storagetest.ErrInjected
	case r.is(traitBehind):
		return storage.Revision{Data: []byte("past"), Serial: 1}, nil
	}
	if err := r.readError(); err != nil || r.data == "-" {
		return storage.Revision{}, cmp.Or[error](err, &storage.NotFoundError{})
	}
	return storage.Revision{Data: []byte(r.data), Serial: scriptedTID}, nil
}

func (r *scriptedReplica) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		err := r.readError()
		if r.is(traitFlaky) && loadhint.IgnoresBlobs(ctx) && from == through {
			err = storagetest.ErrInjected
		}
		if err != nil {
			yield(nil, err)
			return
		}
		for tid := max(from, scriptedTID-storage.TID(r.earlier)); tid <= min(through, scriptedTID) && r.data != "-"; tid++ {
			if !yield(r.transaction(tid), nil) {
				return
			}
		}
	}
}

func (r *scriptedReplica) transaction(tid storage.TID) *storage.Transaction {
	txn := &storage.Transaction{Meta: storage.Meta{TID: tid, Extension: []byte("\x80\x03}C\x01aK\x01s.")}}
	if r.is(traitRenamed) {
		txn.User = []byte("another")
	}
	if r.is(traitExtended) {
		txn.Extension = []byte("\x80\x03}C\x01aK\x02s.")
	}
	if r.is(traitPacked) {
		txn.Status = storage.StatusPacked
	}
	if tid < scriptedTID || r.is(traitMarked, traitWrong) && !r.is(traitUnmarked) {
		txn.Extension = checksum.MarkDamaged(uint64(tid), txn.Extension)
	}
	txn.Records = func(yield func(storage.Record, error) bool) {
		record := storage.Record{OID: scriptedOID, TID: tid, Data: []byte(r.data)}
		if r.is(traitMisreads) {
			record.Data, r.traits[traitMisreads] = []byte("once"), false
		}
		if r.is(traitReuses) {
			record.DataTID = 1
		}
		if r.hasBlob {
			record.OpenBlob = func(ctx context.Context) (io.ReadCloser, error) { return r.OpenBlob(ctx, scriptedOID, tid) }
		}
		yield(record, nil)
	}
	return txn
}

func (r *scriptedReplica) Prove(_ context.Context, tid storage.TID, with *storage.Record) (storage.Proof, error) {
	switch {
	case with != nil && r.is(traitUnprovable):
		return storage.ProofNone, storagetest.ErrInjected
	case tid != scriptedTID || !r.is(traitRight, traitWrong):
		return storage.ProofNone, nil
	case with == nil && r.is(traitRight), with != nil && string(with.Data) == "good" && !r.is(traitTwice):
		return storage.ProofRight, nil
	}
	return storage.ProofWrong, nil
}

func (r *scriptedReplica) CheckRecord(data []byte) (whole bool, _ error) {
	if strings.HasPrefix(string(data), "!") {
		return false, errors.New("no pickle")
	}
	return !strings.HasSuffix(string(data), "+"), nil
}

func (r *scriptedReplica) MendRecord(_ context.Context, _ storage.OID, _ storage.TID, _, good []byte) (string, error) {
	if r.is(traitRefuses) {
		return "", storagetest.ErrInjected
	}
	if !r.is(traitStuck) {
		r.data = string(good)
	}
	if r.data == "good" && !r.is(traitTwice) {
		r.traits[traitWrong] = false
	}
	return "saved", nil
}

func (r *scriptedReplica) Certify(_ context.Context, tid storage.TID) error {
	if r.is(traitKeepsMark) {
		return storagetest.ErrInjected
	}
	if tid == scriptedTID {
		r.traits[traitMarked], r.traits[traitWrong] = false, false
	}
	return nil
}

func (r *scriptedReplica) OpenBlob(ctx context.Context, oid storage.OID, tid storage.TID) (io.ReadCloser, error) {
	if r.is(traitSetAside) && heal.IsSetAside(ctx) {
		return io.NopCloser(strings.NewReader("good")), nil
	}
	if err := r.readError(); err != nil || r.blob == "" {
		return nil, cmp.Or[error](err, &storage.NotFoundError{})
	}
	if r.is(traitWithheld) {
		r.m.NoteFault(r.name, heal.Fault{Blob: true, OID: oid, TID: tid, Outcome: heal.Postponed})
		return nil, &heal.ConfinedError{Err: storagetest.ErrInjected}
	}
	if r.is(traitLost, traitUndecided, traitPostponed) && heal.ModeOf(ctx).ReportsFaults() {
		fault := heal.Fault{Blob: true, OID: oid, TID: tid, Outcome: heal.Lost, Undecided: r.is(traitUndecided)}
		if r.is(traitPostponed) {
			fault.Outcome = heal.Postponed
		}
		r.m.NoteFault(r.name, fault)
	}
	return io.NopCloser(strings.NewReader(r.blob)), nil
}

func (r *scriptedReplica) BlobStamp(context.Context, storage.OID, storage.TID) (string, error) {
	switch {
	case r.is(traitBroken):
		return "", storagetest.ErrInjected
	case r.blob == "":
		return "", nil
	}
	return fmt.Sprint(r.name, r.version), nil
}

func (r *scriptedReplica) StageBlob(_ context.Context, _ storage.OID, _ storage.TID, _ storage.BlobSum,
	blob io.Reader) (storage.BlobMend, error) {
	content, err := io.ReadAll(blob)
	for _, other := range r.m.replicas {
		if other.is(traitChanges) {
			other.version++
		}
	}
	return scriptedStaging{r, string(content)}, err
}

type scriptedStaging struct {
	*scriptedReplica
	content string
}

func (scriptedStaging) Discard() {}

// Place also renews the sums.
func (s scriptedStaging) Place(context.Context, string) (string, error) {
	s.blob, s.version = s.content, s.version+1
	s.traits[traitLost], s.traits[traitUndecided], s.traits[traitPostponed] = false, false, false
	return "saved", nil
}

func (r *scriptedReplica) Coverage(context.Context) (c sumkeeper.Coverage, _ error) {
	if r.is(traitSummed) {
		c.Blobs = &sumkeeper.BlobCount{Total: 1}
	}
	return c, nil
}

func (r *scriptedReplica) MarkCut(context.Context, heal.CutBlob) error { return nil }

func (r *scriptedReplica) AdoptVerified(_ context.Context, v sumkeeper.Verification, _ int64) (sumkeeper.Progress, error) {
	r.adopted = v
	return sumkeeper.Progress{Done: true}, nil
}

func (r *scriptedReplica) CurrentRecords(context.Context, storage.OID) iter.Seq2[storage.Record, error] {
	return func(func(storage.Record, error) bool) {}
}

func (r *scriptedReplica) TakeInventory(context.Context, storage.TID) (inventory.Inventory, error) {
	if r.is(traitDigests) {
		return scriptedDigests{scriptedScan{r}}, nil
	}
	return scriptedScan{r}, nil
}

type scriptedDigests struct{ scriptedScan }

func (scriptedDigests) Local() bool { return true }

func (s scriptedDigests) Digest(_ context.Context, req inventory.DigestRequest) ([]inventory.Digest, error) {
	all := []inventory.Digest{{TID: scriptedTID}, {TID: scriptedTID + 1}}
	if s.r.is(traitMisreads) {
		all[0].Records, s.r.traits[traitMisreads] = 2, false
	}
	return slices.DeleteFunc(all, func(d inventory.Digest) bool { return d.TID <= req.After }), nil
}

// scriptedScan lists no objects.
type scriptedScan struct{ r *scriptedReplica }

func (scriptedScan) Close() {}

func (s scriptedScan) Scan(context.Context, inventory.Limit) (scanned inventory.Scanned, _ error) {
	if s.r.is(traitUnscanned) {
		return scanned, &heal.ConfinedError{Err: storagetest.ErrInjected}
	}
	if s.r.is(traitFlawed) {
		scanned.Flaws = []inventory.Flaw{{TID: 1, Reason: "wrong pointer"}}
	}
	return scanned, nil
}

func (scriptedScan) List(context.Context, storage.OID, inventory.Limit) ([]inventory.Entry, error) {
	return nil, nil
}

// scriptedMirror is a mirror of scripted replicas.
type scriptedMirror struct {
	*fakeMirror
	replicas []*scriptedReplica
	known    *damage.List
	horizon  storage.TID
}

// newScripted returns the mirror that script describes. Its replicas are named a, b, and so on.
func newScripted(t *testing.T, script string) *scriptedMirror {
	m := &scriptedMirror{fakeMirror: &fakeMirror{t: t, quorum: 1, last: scriptedTID}, known: damage.NewList(func() {})}
	m.Verifier = verify.New(m, verify.Config{Clock: time.Now, CopyBlobs: true, Damage: m.known,
		Archives: func() []verify.Archive { return m.archives },
		TempFile: func() (verify.TempFile, error) { return os.CreateTemp(t.TempDir(), "") },
	})
	for i, part := range strings.Split(script, "|") {
		r := parseReplica(part)
		r.m, r.name = m, string(rune('a'+i))
		if m.replicas = append(m.replicas, r); !r.is(traitAbsent, traitFollows, traitLeaves) {
			m.inSync = append(m.inSync, r)
		}
	}
	return m
}

// addArchivedLog adds an archive whose log is that of a scripted replica, and which has no blobs.
func (m *scriptedMirror) addArchivedLog(script string) {
	m.addArchive("")
	m.archives[len(m.archives)-1].Iterate = parseReplica(script).Iterate
}

func (m *scriptedMirror) namesOf(trait string) (names []string) {
	for _, r := range m.replicas {
		if r.is(trait) {
			names = append(names, r.name)
		}
	}
	return names
}

func (m *scriptedMirror) View() verify.View {
	view := verify.View{Last: m.last}
	for _, r := range m.replicas {
		if r.is(traitAbsent, traitFollows, traitJoins) {
			view.LeftOut = append(view.LeftOut, r.name)
		} else {
			view.Serving = append(view.Serving, r)
		}
	}
	return view
}

func (m *scriptedMirror) Membership() verify.Membership {
	membership := m.fakeMirror.Membership()
	membership.FullBackends = len(m.replicas) - len(m.namesOf(traitFollows))
	membership.Unconfirmed, membership.Unpacked = m.namesOf(traitUnconfirmed), m.namesOf(traitUnpacked)
	membership.PackHorizon = m.horizon
	return membership
}

func (m *scriptedMirror) BlobReplicas(serving []verify.Replica, _ storage.TID) ([]verify.Replica, bool) {
	replicas := slices.Clone(serving)
	for _, r := range m.replicas {
		if r.is(traitFollows) {
			replicas = append(replicas, r)
		}
	}
	return replicas, len(replicas) == len(m.replicas)
}

// wantOutcome checks what each replica has after the verification of report. Its data or blob is followed by "damaged" if that
// would still fail a check, by "reported" if it has a finding that was not repaired, or by "degraded" instead.
func (m *scriptedMirror) wantOutcome(report verify.Report, want string) {
	m.t.Helper()
	var got []string
	for _, r := range m.replicas {
		outcome := r.data
		if r.hasBlob {
			outcome = "blob=" + r.blob
		}
		if r.is(traitWrong, traitMarked, traitLost, traitUndecided, traitPostponed) {
			outcome += " damaged"
		}
		if slices.Contains(report.Degraded, r.name) {
			outcome += " degraded"
		} else if slices.ContainsFunc(report.Listed, func(f verify.Finding) bool { return f.Backend == r.name && !f.Repaired }) {
			outcome += " reported"
		}
		got = append(got, outcome)
	}
	if got := strings.Join(got, " | "); got != want {
		m.t.Errorf("got %q, want %q; findings: %v", got, want, report.Listed)
	}
}

// scriptedCase is a verification with the scripts of the replicas, and with their outcome.
type scriptedCase struct{ name, before, after string }

// runScripted runs each case on its own mirror, which prepare may change first.
func runScripted(t *testing.T, opts verify.Options, prepare func(*scriptedMirror), cases []scriptedCase) {
	t.Parallel()
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			m := newScripted(t, c.before)
			if prepare != nil {
				prepare(m)
			}
			m.wantOutcome(m.run(opts), c.after)
		})
	}
}
