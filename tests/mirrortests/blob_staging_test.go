package mirrortests

import (
	"io"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// upload begins a transaction with the blob that wantBlob expects, and commits it in the
// background.
func (d *disks) upload(m *raidstorage.Mirror, oid raidstorage.OID) (finished chan raidstorage.TID) {
	d.t.Helper()
	txn, err := m.Begin(d.t.Context(), raidstorage.Meta{})
	if err != nil {
		d.t.Fatal(err)
	}
	if err := raidstorage.StoreBlob(d.t.Context(), txn, oid, 0, []byte(blobRecord), strings.NewReader("blob "+oid.String())); err != nil {
		d.t.Fatal(err)
	}
	finished = make(chan raidstorage.TID, 1)
	go func() {
		defer close(finished)
		if _, err := txn.Vote(d.t.Context()); err != nil {
			d.t.Error(err)
			return
		}
		tid, err := txn.Finish(d.t.Context())
		if err != nil {
			d.t.Error(err)
		}
		finished <- tid
	}()
	return finished
}

// While a backend copies a blob, other transactions commit, including those with blobs. The blob is
// copied only once (rule C1).
//
// Without rule C1: A slow client or a blob upload blocks all commits.
func TestC1BlobUploadDoesNotBlockCommits(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 2)
	m := d.fill()
	slow := d.faulty("b2")
	slow.Inject(storagetest.Fault{Call: storagetest.CallTakeBlobs, Kind: storagetest.Hang, Times: 1})
	large := d.upload(m, 20)
	if err := slow.WaitFor(t.Context(), storagetest.CallTakeBlobs, 2); err != nil { // including one call from fill
		t.Fatal(err)
	}
	if _, err := mirrorfixture.Commit(m, 21, storagetest.Pickled("small")); err != nil {
		t.Fatal(err)
	}
	small := d.blobs(m, 22)[0]
	select {
	case tid := <-large:
		t.Fatalf("transaction %v has ended before a backend had its blob", tid)
	default:
	}
	slow.Release()
	tid := <-large
	if tid <= small {
		t.Errorf("the upload is transaction %v, and what was committed before it %v", tid, small)
	}
	for _, name := range []string{"b1", "b2"} {
		wantBlob(t, d.storage(name), 20, tid)
		wantBlob(t, d.storage(name), 22, small)
	}
	d.wantInSync("b1", "b2")
}

// A backend that fails to stage a blob receives it with the vote.
func TestBlobThatFailedToStageIsSentWithTheVote(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 2)
	m := d.fill()
	d.faulty("b2").Inject(storagetest.Fault{Call: storagetest.CallTakeBlobs, Kind: storagetest.Fail, Times: 1})
	tid := <-d.upload(m, 20)
	if d.faulty("b2").Fired() != 1 {
		t.Error("TakeBlobs was not called on b2")
	}
	for _, name := range []string{"b1", "b2"} {
		wantBlob(t, d.storage(name), 20, tid)
	}
	d.wantInSync("b1", "b2")
}

// A staged blob can be stored by several transactions, and remains readable after it is released.
func TestStagedBlobServesSeveralTransactions(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 2)
	m := d.fill()
	const oid = 20
	content := "blob " + raidstorage.OID(oid).String()
	all, err := m.TakeBlobs(t.Context(), []storage.NewBlob{{OID: oid, Bytes: io.NewSectionReader(strings.NewReader(content), 0, int64(len(content)))}})
	if err != nil {
		t.Fatal(err)
	}
	taken := all[0]
	store := func(txn raidstorage.Txn, serial raidstorage.TID) error {
		blob, err := taken.Open(t.Context())
		if err != nil {
			return err
		}
		defer blob.Close()
		return raidstorage.StoreBlob(t.Context(), txn, oid, serial, []byte(blobRecord), blob)
	}
	first := storagetest.Transact(t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error { return store(txn, 0) })
	txn, err := m.Begin(t.Context(), raidstorage.Meta{})
	if err != nil {
		t.Fatal(err)
	}
	if err := store(txn, first-1); err != nil {
		t.Fatal(err)
	}
	if _, err := txn.Vote(t.Context()); raidstorage.Classify(err) != raidstorage.ClassAnswer {
		t.Errorf("a vote with an old serial: %v", err)
	}
	second := storagetest.Transact(t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error { return store(txn, first) })
	taken.Release()
	for _, name := range []string{"b1", "b2"} {
		wantBlob(t, d.storage(name), oid, first)
		wantBlob(t, d.storage(name), oid, second)
		taken := 0
		for _, c := range d.faulty(name).Calls() {
			if c.Call == storagetest.CallTakeBlobs {
				taken++
			}
		}
		if taken != 2 { // including one blob from fill
			t.Errorf("%s was asked to take %d blobs", name, taken)
		}
	}
	report := verify(t, m, raidstorage.VerifyOptions{})
	if report.Findings != 0 {
		t.Errorf("the report is %+v", report)
	}
}
