package mirrortests

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
)

// rotFile flips a bit in the middle of a file, and keeps its modification time. It returns a function that reports
// whether the file is still like that.
func rotFile(t *testing.T, path string) (isRotten func() bool) {
	t.Helper()
	info, err := os.Stat(path)
	wantSame(t, "stat", err, nil)
	data, err := os.ReadFile(path)
	wantSame(t, "read", err, nil)
	data[len(data)/2] ^= 1
	wantSame(t, "write", errors.Join(os.WriteFile(path, data, 0), os.Chtimes(path, time.Time{}, info.ModTime())), nil)
	return func() bool {
		now, _ := os.ReadFile(path)
		return bytes.Equal(now, data)
	}
}

// reopenWithStateDir returns a filled mirror whose auxiliary files have all been saved.
func (d *disks) reopenWithStateDir() *raidstorage.Mirror {
	d.cfg.Membership, d.cfg.StateDir = nil, d.t.TempDir()
	wantSame(d.t, "close", d.fill().Close(), nil)
	d.m = mirrorfixture.Open(d.t, d.cfg)
	return d.m
}

// Without rule Q14: the membership record rots while a server runs for months, and every scrub passes. The next
// start is then refused, when the copy in memory is gone.
func TestVerificationRewritesDamagedAuxiliaryFiles(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		m := d.reopenWithStateDir()
		rotten := make(map[string]func() bool)
		for _, path := range []string{d.file(0) + ".index", d.file(1) + ".sums", filepath.Join(d.dirs[0], "blobs", ".layout"), filepath.Join(d.cfg.StateDir, "membership.json")} {
			rotten[path] = rotFile(t, path)
		}
		for _, keepAll := range []bool{true, false} {
			verify(t, m, raidstorage.VerifyOptions{KeepAll: keepAll})
			for path, isRotten := range rotten {
				wantSame(t, path+" is damaged", isRotten(), keepAll)
			}
		}
		wantSame(t, "warnings", fmt.Sprint(m.Status().Warnings), "[]")
		wantSame(t, "repairs", m.Status().Backends[0].Counters.Repairs, 2)
		wantSame(t, "close", m.Close(), nil)
		d.m = mirrorfixture.Open(t, d.cfg)
		wantSame(t, "reason", d.m.Status().Reason, "")
		d.wantObjectAndBlob()
	})
}

func TestStateFileThatAPersonHasChangedIsNamedAndKept(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		m := d.reopenWithStateDir()
		path := filepath.Join(d.cfg.StateDir, "membership.json")
		isRotten := rotFile(t, path)
		wantSame(t, "touch", os.Chtimes(path, time.Time{}, time.Unix(1e9, 0)), nil)
		verify(t, m, raidstorage.VerifyOptions{})
		wantSame(t, "the file is kept", isRotten(), true)
		wantSame(t, "a warning names it", strings.Contains(fmt.Sprint(m.Status().Warnings), path), true)
	})
}

func TestIntactAuxiliaryFilesRaiseNoAlarm(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		m := d.reopenWithStateDir()
		wantSame(t, "another program's files", errors.Join(
			os.WriteFile(filepath.Join(d.cfg.StateDir, "other.json"), []byte("{"), 0), os.Mkdir(d.file(0)+".damaged0", 0o700),
			os.Symlink("missing", filepath.Join(d.cfg.StateDir, "link.json")), os.Remove(d.file(1)+".index"),
		), nil)
		wantSame(t, "findings", verify(t, m, raidstorage.VerifyOptions{Blobs: true}).Findings, 0)
		wantSame(t, "pack", m.Pack(t.Context(), raidstorage.PackOptions{Through: d.tids[5]}), nil)
		wantSame(t, "findings after a pack", verify(t, m, raidstorage.VerifyOptions{Blobs: true}).Findings, 0)
		wantSame(t, "warnings", fmt.Sprint(m.Status().Warnings), "[]")
		for _, b := range m.Status().Backends {
			wantSame(t, "errors of "+b.Name, b.Counters.ChecksumErrors, 0)
		}
	})
}
