//go:build long

package main

import (
	"errors"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/storage"
)

// archivedBlob commits a blob to a server, and waits until its backup has it.
func archivedBlob(t *testing.T, zeo, address string, oid storage.OID) storage.TID {
	t.Helper()
	tid := commitOne(t, zeo, oid)
	awaitBackupStatus(t, address, func(b admin.Backup) bool { return b.RestorableThrough == admin.TID(tid) && !b.Verified.IsZero() })
	return tid
}

// damageBlob replaces the blob files of transaction tid below dir, or removes them if content is empty.
func damageBlob(t *testing.T, dir string, tid storage.TID, content string) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		if strings.HasSuffix(path, tid.String()+".blob") {
			if err = os.Remove(path); err == nil && content != "" {
				err = os.WriteFile(path, []byte(content), 0o400)
			}
		}
		if errors.Is(err, fs.ErrNotExist) { // a temporary file
			return nil
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

// serveWithBackup starts a mirror of the file storage in DIR/disk and the given backend, with a backup
// in DIR/archive.
func serveWithBackup(t *testing.T, dir, backend string) *server {
	t.Helper()
	expectOutput(t, exitClean, "created", "backup", "init", dir+"/archive")
	conf := writeBackupConfig(t, dir, backend+"\n<backup offsite>\nurl DIR/archive\ninterval 10ms\n</backup>")
	s, _ := startServer(t, "serve", "-config", conf, "-admin", "127.0.0.1:0")
	return s
}

func TestVerifyRepairsBlobsFromTheBackup(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s := serveWithBackup(t, dir, "<filestorage b>\npath DIR/b.fs\nblob-dir DIR/b\n</filestorage>")
	verify := func(want int, text string, flags ...string) {
		t.Helper()
		expectOutput(t, want, text, append([]string{"verify", "-admin", s.admin}, flags...)...)
	}
	lost, rotted := archivedBlob(t, s.zeo, s.admin, 1), archivedBlob(t, s.zeo, s.admin, 2)
	verify(exitClean, "identical", "-blobs")

	damageBlob(t, dir, lost, "")
	verify(exitFindings, "a backup has 1 of 1")
	verify(exitClean, "restored from backup offsite", "-repair")
	wantOne(t, s.zeo, 1, lost)

	damageBlob(t, dir+"/disk", rotted, "contenT")
	damageBlob(t, dir+"/b", rotted, "Content")
	verify(exitClean, "repaired from backup offsite", "-blobs")
	expectOutput(t, exitClean, "checksum errors", "details", "-admin", s.admin)

	dropBlobSums(t, dir)
	damageBlob(t, dir+"/disk", rotted, "contenT")
	verify(exitFindings, "differs from backend b and backup offsite", "-blobs")
	verify(exitClean, "previous content saved", "-blobs", "-repair")
	wantOne(t, s.zeo, 2, rotted)
	expectOutput(t, exitClean, "optimal", "status", "-admin", s.admin)

	// Two backends are not overruled, until the operator removes their files.
	dropBlobSums(t, dir)
	damageBlob(t, dir, rotted, "contenT")
	verify(exitFindings, "the backends are identical, but their blobs differ from a backup", "-blobs", "-repair")
	r, err := http.Get(s.admin)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	if page, err := io.ReadAll(r.Body); !strings.Contains(string(page), "but blobs differ from a backup") {
		t.Errorf("got the page %s (%v)", page, err)
	}
	damageBlob(t, dir, rotted, "")
	verify(exitClean, "restored from backup offsite", "-repair")
	wantOne(t, s.zeo, 2, rotted)

	if err := os.Rename(dir+"/archive", dir+"/unmounted"); err != nil {
		t.Fatal(err)
	}
	verify(exitClean, "backup offsite could not be read", "-blobs", "-repair")
}

// dropBlobSums makes the blobs below dir like those that Python has written.
func dropBlobSums(t *testing.T, dir string) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, e os.DirEntry, _ error) error {
		if e != nil && filepath.Ext(path) == ".blobsums" {
			return os.Truncate(path, 0)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestVerifyRestoresABlobInAMirrorWithAZEOBackend(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	backend, _ := startServer(t, serveArgs(dir+"/zeo")...)
	s := serveWithBackup(t, dir, "<zeoclient b>\nserver "+backend.zeo+"\n</zeoclient>")
	lost := archivedBlob(t, s.zeo, s.admin, 1)
	damageBlob(t, dir, lost, "")
	expectOutput(t, exitFindings, "restored from backup offsite", "verify", "-repair", "-admin", s.admin)
	wantOne(t, s.zeo, 1, lost)
	if _, out, errs := runCommand(t, "status", "-admin", s.admin); !strings.Contains(out, "2 of 2 backends in sync") {
		t.Errorf("got the status %s%s", out, errs)
	}
}

func TestClusterRepairsBlobsFromTheBackup(t *testing.T) {
	t.Parallel()
	s := newSite(t, 94)
	dir := filepath.Join(s.dir, "archive")
	expectOutput(t, exitClean, "created", "backup", "init", dir)
	addKey(t, s.conf, "<raidstorage 1>", "<backup b>\nurl "+dir+"\ninterval 10ms\n</backup>")
	addKey(t, s.conf, "<host one>", "priority 2")
	s.start("one", nil)
	s.start("two", nil)
	s.awaitStatus("one", "2 of 2 backends in sync; led by one")
	zeo, address := s.ports["one zeo"], s.ports["one admin"]
	lost, rotted := archivedBlob(t, zeo, address, 1), archivedBlob(t, zeo, address, 2)
	damageBlob(t, s.dir, lost, "")
	damageBlob(t, filepath.Join(s.dir, "two"), rotted, "contenT")
	expectOutput(t, exitClean, "3 findings were repaired", "verify", "-blobs", "-repair", "-admin", address)
	expectOutput(t, exitClean, "identical", "verify", "-blobs", "-admin", address)
	wantOne(t, s.ports["two zeo"], 1, lost)
	wantOne(t, s.ports["two zeo"], 2, rotted)
}
