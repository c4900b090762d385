//go:build long

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

// incrementalSite is a stopped mirror whose backends a and b have one transaction for each minute from 10:00 to 10:05.
type incrementalSite struct {
	dir, conf, a, b string
	parts           [][]byte // of the file of a, by minute
}

func newIncrementalSite(t *testing.T, durability filestorage.Durability) incrementalSite {
	dir := t.TempDir()
	site := incrementalSite{dir: dir, a: dir + "/disk/Data.fs", b: dir + "/b.fs",
		conf: writeBackupConfig(t, dir, "<filestorage b>\npath DIR/b.fs\nblob-dir DIR/b\n</filestorage>\nauto-recover off\nopen-timeout 1s")}
	conf, err := os.ReadFile(site.conf)
	if err != nil {
		t.Fatal(err)
	}
	overwriteFiles(t, append(conf, "<admin>\naddress "+dir+"/s\n</admin>\n"...), site.conf) // where restore looks for a server
	file, err := filestorage.Open(t.Context(), site.a, filestorage.Options{Durability: durability, BlobDir: dir + "/disk/blobs"})
	if err != nil {
		t.Fatal(err)
	}
	for minute, end := 0, 0; minute < 6; minute++ {
		oid := storage.OID(minute + 1)
		commitRecords(t, file, minute, "", strings.Repeat("x", minute), map[storage.OID]string{0: linkedRecord("Site", oid), oid: blobClassRecord})
		log, err := os.ReadFile(site.a)
		if err != nil {
			t.Fatal(err)
		}
		site.parts, end = append(site.parts, log[end:]), len(log)
	}
	if err := file.Close(); err != nil {
		t.Fatal(err)
	}
	s, stop := startServer(t, "serve", "-config", site.conf, "-admin", "127.0.0.1:0")
	expectOutput(t, exitClean, "in sync", "recover", "b", "-wait", "-admin", s.admin)
	stop()
	s.exitStatus(t)
	return site
}

// readers returns the commands that open file as a database.
func (s incrementalSite) readers(t *testing.T, file string) [][]string {
	out, blobs := t.TempDir(), s.dir+"/disk/blobs"
	return [][]string{
		{"log", file},
		{"usage", file},
		{"show", file},
		{"copy", file, emptyArchive(t, out+"/archive", nil), "-blob-dir", blobs},
		{"export", file, "-blob-dir", blobs, "-oid", "1", "-before", minuteTID(1).String(), "-o", out + "/1.zexp", "-force"},
		{"restore", "-config", s.conf, "-from", file, "-blob-dir", blobs},
	}
}

func overwriteFiles(t *testing.T, content []byte, paths ...string) {
	t.Helper()
	for _, path := range paths {
		if err := os.WriteFile(path, content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

func TestNoCommandAcceptsAGap(t *testing.T) {
	t.Parallel()
	for name, third := range map[string]func(p [][]byte) []byte{
		"missing":    func(p [][]byte) []byte { return p[3] },
		"truncated":  func(p [][]byte) []byte { return slices.Concat(p[2][:120], p[3]) },
		"zeroed":     func(p [][]byte) []byte { return slices.Concat(make([]byte, len(p[2])), p[3]) },
		"misordered": func(p [][]byte) []byte { return slices.Concat(p[3], p[2]) },
		"repeated":   func(p [][]byte) []byte { return slices.Concat(p[1], p[2], p[3]) },
	} {
		for writer, durability := range map[string]filestorage.Durability{"checksums": filestorage.Sync, "none": filestorage.NoSync} {
			t.Run(name+"/"+writer, func(t *testing.T) {
				t.Parallel()
				s := newIncrementalSite(t, durability)
				p, file := s.parts, s.dir+"/unpacked.fs"
				content := slices.Concat(p[0], p[1], third(p), p[4], p[5])
				overwriteFiles(t, content, file)
				refuses := func(args []string, texts ...string) {
					ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second) // ends a server that has started
					defer cancel()
					status, out, errs := runContext(ctx, args...)
					if status == exitClean || slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(out+errs, text) }) {
						t.Errorf("%v: status %d, want a failure with %q\n%s%s", args, status, texts, out, errs)
					}
				}
				gap := []string{fmt.Sprint("gap at offset ", len(p[0])+len(p[1])), "2025-03-31 10:01", "resync", "backup", "zeoraid fs recover"}
				if name != "repeated" {
					gap = append(gap, "2025-03-31 10:03")
				}
				for _, args := range s.readers(t, file) {
					refuses(args, gap...)
				}
				for _, args := range [][]string{{"check", file}, {"check", "-live", file}, {"dump", file}, {"rechecksum", file, file + ".1"}, {"recover", file, file + ".2"}} {
					refuses(append([]string{"fs"}, args...), " at ")
				}
				expectOutput(t, exitClean, minuteTID(5).String(), "log", file+".2")

				overwriteFiles(t, content, s.a, s.b)
				if name == "zeroed" || name == "misordered" { // with sums that fit its end, the file has damaged blocks (rule Q2)
					if err := errors.Join(os.Remove(s.a+".sums"), os.Remove(s.b+".sums")); err != nil {
						t.Fatal(err)
					}
				}
				refuses([]string{"serve", "-config", s.conf, "-admin", "none"}, gap...)
				if after, err := os.ReadFile(s.a); err != nil || !bytes.Equal(after, content) {
					t.Errorf("the file was changed: %v", err)
				}
			})
		}
	}
}

func TestCommandsWarnOfATornTail(t *testing.T) {
	t.Parallel()
	s := newIncrementalSite(t, filestorage.Sync)
	for status, warns := range map[byte]bool{' ': true, 'c': false} { // the second is a commit in progress
		s.parts[5][16] = status
		overwriteFiles(t, slices.Concat(slices.Concat(s.parts[:5]...), s.parts[5][:120]), s.dir+"/short.fs")
		for _, args := range s.readers(t, s.dir+"/short.fs") {
			if exit, out, errs := runCommand(t, args...); exit >= exitFindings || strings.Contains(out+errs, "the last 120 bytes") != warns {
				t.Errorf("%v with status %q: exit status %d\n%s%s", args, status, exit, out, errs)
			}
		}
	}
}

func TestHintsResyncAnUnreadableFile(t *testing.T) {
	t.Parallel()
	site := newIncrementalSite(t, filestorage.Sync)
	overwriteFiles(t, slices.Concat(slices.Delete(site.parts, 2, 3)...), site.a)
	s, _ := startServer(t, "serve", "-config", site.conf, "-admin", "127.0.0.1:0")
	const hint = "do not salvage a file that the mirror can resync: check the disk of a, move its data file and index elsewhere and keep them, then run: zeoraid recover a -wait"
	for _, args := range [][]string{{"details"}, {"recover", "a", "-wait"}, {"details"}} {
		if _, out, errs := runCommand(t, append(args, "-admin", s.admin)...); !strings.Contains(out+errs, hint) {
			t.Errorf("%v lacks the hint:\n%s%s", args, out, errs)
		}
	}
	expectOutput(t, exitFindings, `resync with "zeoraid recover NAME -wait"`, "fs", "recover", site.a, site.dir+"/salvaged.fs")
	if err := errors.Join(os.Rename(site.a, site.dir+"/kept.fs"), os.Rename(site.a+".index", site.dir+"/kept.fs.index")); err != nil {
		t.Fatal(err)
	}
	expectOutput(t, exitClean, "in sync", "recover", "a", "-wait", "-admin", s.admin)
	expectOutput(t, exitClean, "identical", "verify", "-blobs", "-admin", s.admin)
	expectOutput(t, exitClean, "6 transactions", "fs", "check", "-live", "-blob-dir", site.dir+"/disk/blobs", site.a)
}
