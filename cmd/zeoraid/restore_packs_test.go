//go:build long

package main

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/internal/text/pointintime"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// movedItem is an object of database 1 to which only database 2 refers.
const movedItem storage.OID = 7

// siteWithRemovedItem returns a stopped server, and a time at which database 2 referred to movedItem. Database 2
// has been packed beyond that time. Then a pack of database 1 to an earlier time has removed the item.
func siteWithRemovedItem(t *testing.T, archives string) (d *twoDatabases, at string) {
	d = &twoDatabases{t: t, dir: pairMachine(t, archives)}
	s, stop := serveMachine(t, d.dir)
	p := dialPair(t, s.zeo)
	awaitPair(t, archives, p.set(t, 0, "first"))
	p[:1].set(t, movedItem, "item")
	early := p[:1].set(t, 0, "early")[0]
	oid := movedItem.Bytes()
	reference := "]X\x01\x00\x00\x00naX\x01\x00\x00\x001C\x08" + string(oid[:]) + "\x86aQ" // ["n", ("1", oid)]
	good := storagetest.Commit(t, p[1], map[storage.OID]string{0: "\x80\x03cpersistent.mapping\nPersistentMapping\n.\x80\x03" + reference + "."})
	deleted := p[1:].set(t, 0, "deleted")[0]
	awaitPair(t, archives, [2]storage.TID{early, deleted})
	runExpecting(t, exitClean, "", "pack", "-admin", s.admin, "-mirror", "2", "-to", deleted.String(), "-yes")
	runExpecting(t, exitClean, "", "pack", "-admin", s.admin, "-mirror", "1", "-to", early.String(), "-yes")
	if hasMovedItem(t, d.dir+"/1a/Data.fs") {
		t.Fatal("the pack has kept the item")
	}
	runExpecting(t, exitUnknown, "no longer available", "rewind", "-admin", s.admin, "-to", good.String(), "-yes")
	stop()
	writeDueBase(t, archive.Dir(archives+"/1"), d.dir+"/1a/Data.fs")
	return d, pointintime.Format(good+(deleted-good)/2, time.UTC)
}

// writeDueBase writes the base that a server would write a day after a pack.
func writeDueBase(t *testing.T, store archive.Store, path string) {
	a, err := archive.Open(t.Context(), store, archive.Options{})
	testutil.Must(t, err)
	owner, errOwner := a.Ownership(t.Context())
	source, errSource := filestorage.Open(t.Context(), path, filestorage.Options{ReadOnly: true})
	archiver, err := archive.NewArchiver(store, archive.Config{Interval: 10 * time.Millisecond, Retention: time.Millisecond, NoExpire: true})
	testutil.Must(t, errOwner, errSource, err)
	defer source.Close()
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	running.Go(func() { _ = archiver.Run(ctx, archive.Source{Storage: source, ID: owner.ID}) }) // the wait below fails instead
	awaitCondition(t, "a packed base", func() bool {
		point, err := a.Resolve(ctx, archive.Target{})
		return err == nil && point.Horizon != 0
	})
}

func hasMovedItem(t *testing.T, path string) bool {
	t.Helper()
	s, err := filestorage.Open(t.Context(), path, filestorage.Options{ReadOnly: true})
	testutil.Must(t, err)
	defer s.Close()
	_, err = s.LoadBefore(t.Context(), movedItem, storage.MaxTID)
	return err == nil
}

// Without rule O13: A database returns to a time at which it referred to an item of another. That one is
// taken from a backend or base that a later pack has removed the item from, so the reference dangles.
func TestRestoreHasWhatAnotherDatabaseReferredTo(t *testing.T) {
	t.Parallel()
	archives := pairArchives(t)
	d, at := siteWithRemovedItem(t, archives)
	for i, flags := range [][]string{{}, {"-at", at}} {
		file := t.TempDir() + "/Data.fs"
		runExpecting(t, exitClean, "", append([]string{"restore", archives + "/1", file}, flags...)...)
		if got, want := hasMovedItem(t, file), i == 1; got != want {
			t.Errorf("the restore to a file with %q has the item: %v", flags, got)
		}
	}
	const warning = "mirror 1: a pack may have removed objects that only mirror 2 referred to"
	d.restoreSite(exitClean, warning, "-at", at, "-mirror", "2")
	d.restoreSite(exitClean, warning, "-at", at, "-from", "1/a")

	// The newest state of database 1 ends with the same transaction, but must not be reused.
	d.restoreSite(exitClean, "prepared", "-from", "1/main", "-yes")
	if hasMovedItem(t, d.dir+"/1a/Data.fs.staged/log/Data.fs") {
		t.Error("the newest state is not restored from the newest base")
	}
	if out := d.restoreSite(exitClean, "backend a may lack objects", "-at", at, "-yes"); strings.Contains(out, "a pack may have removed") {
		t.Errorf("needless warning:\n%s", out)
	}
	s, stop := serveMachine(t, d.dir)
	defer stop()
	if _, err := dialPair(t, s.zeo)[0].LoadBefore(t.Context(), movedItem, storage.MaxTID); err != nil {
		t.Error(err)
	}
}

func TestRestoreUsesPackedBackendsUnlessAnotherIsPackedBeyondTheTime(t *testing.T) {
	t.Parallel()
	archives := pairArchives(t)
	d := &twoDatabases{t: t, dir: pairMachine(t, archives)}
	s, stop := serveMachine(t, d.dir)
	p := dialPair(t, s.zeo)
	awaitPair(t, archives, p.set(t, 0, "first"))
	good := p.set(t, 0, "good")
	awaitPair(t, archives, p.set(t, 0, "bad"))
	for i, mirror := range []string{"1", "2"} {
		runExpecting(t, exitClean, "", "pack", "-admin", s.admin, "-mirror", mirror, "-to", good[i].String(), "-yes")
	}
	stop()
	at := max(good[0], good[1]).String()
	if out := d.restoreSite(exitClean, "", "-at", at); strings.Count(out, "restores  backend a\n") != 2 || strings.Contains(out, "warning") {
		t.Errorf("with all backends:\n%s", out)
	}
	// Nothing shows how far the lost backends were packed.
	d.empty("2a")
	d.empty("2b")
	d.restoreSite(exitClean, "backend a may lack objects", "-at", at)
	if out := d.restoreSite(exitClean, "restores  backend a\n"); strings.Contains(out, "a pack may have removed") {
		t.Errorf("for the newest state:\n%s", out)
	}
}

func TestRestoreThatRefersToAPackedObjectIsNoSuccess(t *testing.T) {
	t.Parallel()
	d, at := siteWithRemovedItem(t, pairArchives(t))
	d.restoreSite(exitRecovering, "object 0000000000000007 of storage 1, which is missing", "-at", at, "-from", "1/a", "-yes")
	d.restoreSite(exitClean, "prepared", "-at", at, "-yes")
}
