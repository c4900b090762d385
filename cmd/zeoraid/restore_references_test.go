//go:build long

package main

import (
	"os"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/restoring/restore"
	"github.com/zeoraid/raidstorage/internal/server/restoring/transfer"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// refer makes the object from refer to the object to of another database.
func refer(t *testing.T, s storage.Storage, from storage.OID, database string, to storage.OID) storage.TID {
	t.Helper()
	raw, ctx := to.Bytes(), t.Context()
	record := "cm\nC\n.](U\x01nU" + string(byte(len(database))) + database + "C\x08" + string(raw[:]) + "\x86eQ."
	old, _ := s.LoadBefore(ctx, from, storage.MaxTID)
	txn, err := s.Begin(ctx, storage.Meta{})
	testutil.Must(t, err)
	testutil.Must(t, txn.Store(ctx, from, old.Serial, []byte(record)))
	_, err = txn.Vote(ctx)
	testutil.Must(t, err)
	tid, err := txn.Finish(ctx)
	testutil.Must(t, err)
	return tid
}

// Without rule O22: One of two databases goes back. The command reports success, and pages of the other raise
// POSKeyError.
func TestRestoreOfOneDatabaseLeavesNoDanglingReference(t *testing.T) {
	t.Parallel()
	p := newServedPair(t, "")
	at := p.clients[1:].set(t, 0, "good")[0].String()
	p.clients[1:].set(t, 5, "image")
	refer(t, p.clients[0], 6, "media", 1)  // its object stays
	refer(t, p.clients[0], 7, "media", 99) // it dangles already
	refer(t, p.clients[0], 8, "media", 5)
	p.clients[:1].set(t, 8, "no longer")
	p.restoreSite(exitClean, "mirror 1 stays as it is", "-at", at, "-mirror", "2")

	refer(t, p.clients[0], 0, "media", 5)
	out := p.restoreSite(exitUnknown, "object 0000000000000005 of storage 2, which would be missing", "-at", at, "-mirror", "2", "-yes")
	p.stop()
	p.restoreSite(exitRecovering, "references dangle", "-at", at, "-mirror", "2", "-keep-all", "-yes")
	runExpecting(t, exitClean, "prepared", append(offeredIn(t, out, "back too"), "-yes")...)
	s, _ := serveMachine(t, p.dir)
	wantRoots(t, s.zeo, "first", "good")
}

func TestWayBackOmitsReferencesToWhatItDiscards(t *testing.T) {
	t.Parallel()
	p := newServedPair(t, "")
	at := p.clients[1:].set(t, 0, "good")[0].String()
	p.clients[1:].set(t, 0, "better")
	back := wayBack(t, p.restoreSite(exitClean, "restored;", "-at", at, "-mirror", "2", "-yes"))
	p.restart()
	p.clients[1:].set(t, 5, "image")
	p.clients[:1].set(t, 0, "unrelated")
	refer(t, p.clients[0], 0, "2", 5)
	p.restoreSite(exitClean, "mirror 1: to leave no dangling reference into storage 2, the restore also omits 1 transaction,", append(back, "-yes")...)
	p.restart()
	wantRoots(t, p.zeo, "unrelated", "better")
}

func TestWayBackReturnsNoReferenceToALostObject(t *testing.T) {
	t.Parallel()
	p := newServedPair(t, "")
	thaw := p.freezeArchive("2")
	p.clients[1:].set(t, 5, "image")
	refer(t, p.clients[0], 0, "2", 5)
	p.stop()
	thaw()
	testutil.Must(t, os.Truncate(p.file("2a"), 0), os.Truncate(p.file("2b"), 0))
	p.restoreSite(exitUnknown, "-mirror 2 -mirror 1\n", "-mirror", "2", "-yes")
	back := wayBack(t, p.restoreSite(exitClean, "also omits", "-yes"))
	serveMachine(t, p.dir)
	p.restoreSite(exitUnknown, "would be missing", append(back, "-yes")...)
}

// After the return to an image, the catalog has used an oid again.
func TestMissingHistoryOfOneDatabaseLeadsToNoWrongObject(t *testing.T) {
	t.Parallel()
	d := newTwoDatabases(t)
	revert := takeImage(t, d.dir)
	s, stop := serveMachine(t, d.dir)
	commitTo(t, s.zeo, "catalog", 5)
	main := openMirrorClient(t, s.zeo, "main")
	refer(t, main, 6, "catalog", 5)
	testutil.Must(t, main.Close())
	stop()
	revert()
	d.commitUnaware(5)
	serveMachine(t, d.dir)
	out := d.restoreSite(exitRecovering, "a backup has commits", "-yes")
	out = runExpecting(t, exitUnknown, "would be missing", offeredIn(t, out, "mirror main:(?s:.*?)missing +run")...)
	runExpecting(t, exitClean, "to restore", offeredIn(t, out, "hint: .*together")...)
}

func TestRestoreReportsAReferenceThatFollowedItsPreview(t *testing.T) {
	t.Parallel()
	p := newServedPair(t, "")
	cfg, err := config.Load(p.dir+"/zeo.conf", config.Options{})
	testutil.Must(t, err)
	plan := &restore.Plan{Request: restore.Request{Config: cfg, Only: []string{"2"}}}
	defer plan.Close()
	plan.At.TID = p.clients[1:].set(t, 0, "good")[0]
	p.clients[1:].set(t, 5, "image")
	testutil.Must(t, plan.Make(t.Context()))
	refer(t, p.clients[0], 0, "2", 5)
	d, err := plan.Run(t.Context(), transfer.Job{}, func(string) {})
	testutil.Must(t, err)
	_, err = plan.Await(t.Context(), d)
	if testutil.Must(t, err, plan.CheckLateCommits(t.Context())); plan.Dangling == "" {
		t.Error("the restore counts as a success")
	}
}

func TestCommitsThatARestoreKeepsNeedNoWayBack(t *testing.T) {
	t.Parallel()
	p := newServedPair(t, "")
	cfg, err := config.Load(p.dir+"/zeo.conf", config.Options{})
	testutil.Must(t, err)
	empty, err := raidstorage.OpenFileRegister(p.dir + "/empty") // its lock keeps the server from recreating the record
	testutil.Must(t, err, os.Rename(p.dir+"/2-state", p.dir+"/gone"), os.Rename(p.dir+"/empty", p.dir+"/2-state"))
	plan := &restore.Plan{Request: restore.Request{Config: cfg}}
	defer plan.Close()
	testutil.Must(t, plan.Make(t.Context()), empty.Close())
	p.clients[1:].set(t, 0, "order")
	d, err := plan.Run(t.Context(), transfer.Job{}, func(string) {})
	testutil.Must(t, err)
	d, err = plan.Await(t.Context(), d)
	if testutil.Must(t, err); d.Choice("2") == nil || d.WayBackTID() != 0 {
		t.Errorf("want a restore of mirror 2 without a way back, which could only discard later commits: %+v", d)
	}
	wantRoots(t, p.zeo, "first", "order")
}
