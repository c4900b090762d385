//go:build long

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// statusDown is a failure that the S3 client does not retry by itself, which would take seconds.
const statusDown = 530

// unsteadyBucket is an archive whose requests a test can observe and fail.
type unsteadyBucket struct {
	testutil.Bucket
	url  string
	fail atomic.Pointer[func(r *http.Request, object string) (status int)] // 0 serves the request

	mu         sync.Mutex
	downloaded []string // the contents of blobs, and the keys of segments
}

func newUnsteadyBucket(t *testing.T) *unsteadyBucket {
	b, credentials := new(unsteadyBucket), t.TempDir()+"/credentials"
	if err := os.WriteFile(credentials, []byte("[test]\naws_access_key_id = testkey\naws_secret_access_key = testsecret\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	server := httptest.NewServer(b)
	t.Cleanup(server.Close)
	b.url = "s3://bucket/site?endpoint=" + server.URL + "&credentials-file=" + credentials + "&profile=test"
	b.failWith(nil)
	runExpecting(t, 0, "", "backup", "init", b.url)
	return b
}

// failWith sets the function that decides on each request, and forgets the downloads so far.
func (b *unsteadyBucket) failWith(f func(r *http.Request, object string) int) {
	b.fail.Store(&f)
	b.downloads()
}

func (b *unsteadyBucket) downloads() (all []string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	all, b.downloaded = b.downloaded, nil
	return all
}

func (b *unsteadyBucket) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	object := strings.TrimPrefix(r.URL.Path, "/bucket/")
	if data, ok := b.Object(object); ok && strings.Contains(object, "/blobs/") {
		object = string(data)
	}
	if fail := *b.fail.Load(); fail != nil {
		if status := fail(r, object); status != 0 {
			w.WriteHeader(status)
			return
		}
	}
	if r.Method == http.MethodGet && (strings.HasPrefix(object, "blob ") || strings.HasSuffix(object, ".zst")) {
		b.mu.Lock()
		b.downloaded = append(b.downloaded, object)
		b.mu.Unlock()
	}
	b.Bucket.ServeHTTP(w, r)
}

// archivedSite returns a database whose transactions at the minutes 1 to 5 each have a blob, and an
// archive with a segment for each. The blob of the minute lost is in neither.
func archivedSite(t *testing.T, d string, lost int) (*filestorage.Storage, *unsteadyBucket) {
	site, err := filestorage.Open(t.Context(), d+"/a.fs", filestorage.Options{BlobDir: d + "/a"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { site.Close() })
	bucket := newUnsteadyBucket(t)
	for minute := 1; minute <= 5; minute++ {
		commitRecords(t, site, minute, "", "", map[storage.OID]string{0: linkedRecord(fmt.Sprint("Site", minute)), storage.OID(minute): blobClassRecord})
		if minute == lost {
			os.Remove(blobOfMinute(d+"/a", minute))
		}
		runCommand(t, "copy", d+"/a.fs", bucket.url, "-blob-dir", d+"/a", "-allow-missing-blobs")
	}
	return site, bucket
}

func blobOfMinute(dir string, minute int) string {
	return filepath.Join(dir, blobdir.File(blobdir.Bushy, storage.OID(minute), minuteTID(minute)))
}

// stopRestore interrupts a restore to b.fs in d while it waits for the last blob. With kill, the file
// is as it was before the signal.
func stopRestore(t *testing.T, d string, bucket *unsteadyBucket, kill bool) (args []string) {
	waiting := make(chan struct{})
	arrived := sync.OnceFunc(func() { close(waiting) })
	bucket.failWith(func(r *http.Request, object string) int {
		if object != "blob 5" {
			return 0
		}
		arrived()
		<-r.Context().Done()
		return statusDown // or it could count as a download of the next restore
	})
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	ended, partial := make(chan int, 1), d+"/b.fs.partial"
	args = []string{"restore", bucket.url, d + "/b.fs", "-blob-dir", d + "/b"}
	go func() { ended <- run(ctx, args, io.Discard, io.Discard) }()
	awaitMinute(t, partial, 4, ended)
	select {
	case <-waiting:
	case status := <-ended:
		t.Fatalf("the restore ended with status %d before it requested the last blob", status)
	}
	durable, err := os.ReadFile(partial)
	interrupt()
	<-ended
	if kill {
		err = errors.Join(err, os.WriteFile(partial, durable, 0o600), os.RemoveAll(partial+".index"))
	}
	if err != nil {
		t.Fatal(err)
	}
	bucket.failWith(nil)
	return args
}

func TestResumedRestoreDownloadsOnlyWhatItLacks(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		harm  func(digests string) error
		blobs string // the minutes
	}{
		"killed":          {func(string) error { return nil }, "5"},
		"power failure":   {func(digests string) error { return os.Truncate(digests, 3*8+5) }, "45"},
		"earlier release": {os.Remove, "12345"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := t.TempDir()
			site, bucket := archivedSite(t, d, 0)
			args := stopRestore(t, d, bucket, true)
			if err := c.harm(d + "/b.fs.partial.digests"); err != nil {
				t.Fatal(err)
			}
			runExpecting(t, 0, " 1 transaction and 1 blob ", args...)
			wantCopyOf(t, site, 5, d+"/b.fs", d+"/b")
			got, blobs := bucket.downloads(), ""
			slices.Sort(got)
			for _, object := range got {
				if minute, ok := strings.CutPrefix(object, "blob "); ok {
					blobs += minute
				} else if len(c.blobs) < 5 && (strings.Contains(object, "/base/") || strings.Contains(object, minuteTID(2).String())) {
					t.Errorf("%s was downloaded again", object)
				}
			}
			if left, _ := filepath.Glob(d + "/b.fs.partial*"); blobs != c.blobs || len(left) > 0 {
				t.Errorf("downloaded the blobs %q, want %q; left %q", blobs, c.blobs, left)
			}
		})
	}
}

func TestResumedRestoreNoticesDamageAndMissingBlobs(t *testing.T) {
	t.Parallel()
	replace := func(path, from, to string) error {
		data, err := os.ReadFile(path)
		return errors.Join(err, os.Remove(path), os.WriteFile(path, bytes.Replace(data, []byte(from), []byte(to), 1), 0o600))
	}
	for name, c := range map[string]struct {
		lost   int
		harm   func(d string) error
		status int
		text   string
	}{
		"changed record":  {0, func(d string) error { return replace(d+"/b.fs.partial", "Site2", "Kite2") }, 2, minuteTID(2).String() + " is not the same"},
		"changed blob":    {0, func(d string) error { return replace(blobOfMinute(d+"/b", 2), "blob", "blub") }, 2, minuteTID(2).String() + " is not the same"},
		"deleted blob":    {0, func(d string) error { return os.Remove(blobOfMinute(d+"/b", 2)) }, 0, "copied and compared"},
		"unarchived blob": {2, func(string) error { return nil }, 1, "missing blob: oid 0000000000000002"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := t.TempDir()
			_, bucket := archivedSite(t, d, c.lost)
			args := stopRestore(t, d, bucket, false)
			if err := c.harm(d); err != nil {
				t.Fatal(err)
			}
			runExpecting(t, c.status, c.text, args...)
			if _, err := os.Stat(blobOfMinute(d+"/b", 2)); err != nil && c.lost == 0 {
				t.Error(err)
			}
			if got := bucket.downloads(); slices.Contains(got, "blob 1") || slices.Contains(got, "blob 3") {
				t.Errorf("intact blobs were downloaded again: %q", got)
			}
		})
	}
}

// outageAt fails the first two requests that match, because a failed prefetch is repeated at once.
func outageAt(method, part string) func(*http.Request, string) int {
	var failures atomic.Int64
	return func(r *http.Request, object string) int {
		if r.Method == method && strings.Contains(object, part) && failures.Add(1) <= 2 {
			return statusDown
		}
		return 0
	}
}

func TestRestoreOutlastsAnOutage(t *testing.T) {
	t.Parallel()
	d := t.TempDir()
	_, bucket := archivedSite(t, d, 2)
	bucket.failWith(outageAt(http.MethodGet, "blob 4"))
	out := runExpecting(t, 1, "5 transactions and 4 blobs", "restore", bucket.url, d+"/b.fs", "-blob-dir", d+"/b")
	if !strings.Contains(out, "retrying") || !strings.Contains(out, "1 blob is missing") {
		t.Errorf("want a warning and one missing blob:\n%s", out)
	}
	if got := strings.Join(bucket.downloads(), ","); strings.Count(got, "blob 1") != 1 {
		t.Errorf("downloaded %s", got)
	}
}

func TestCopyIntoAnArchiveOutlastsAnOutage(t *testing.T) {
	t.Parallel()
	for _, request := range [][2]string{{"PUT", "/runs/"}, {"PUT", "/blobs/"}, {"PUT", ".zst"}, {"PUT", "manifest"}, {"GET", "blob 35"}} {
		t.Run(request[0]+" "+request[1], func(t *testing.T) {
			t.Parallel()
			d, bucket := t.TempDir(), newUnsteadyBucket(t)
			site := siteWithDeletedFolder(t, d+"/a.fs", d+"/a")
			bucket.failWith(outageAt(request[0], request[1]))
			if out := runExpecting(t, 0, "4 transactions and 3 blobs", "copy", d+"/a.fs", bucket.url, "-blob-dir", d+"/a"); !strings.Contains(out, "retrying") {
				t.Errorf("there is no warning:\n%s", out)
			}
			runExpecting(t, 0, "", "restore", bucket.url, d+"/b.fs", "-blob-dir", d+"/b")
			wantCopyOf(t, site, 50, d+"/b.fs", d+"/b")
		})
	}
}

func TestCopyDoesNotWaitForPermissions(t *testing.T) {
	t.Parallel()
	d := t.TempDir()
	site, bucket := archivedSite(t, d, 0)
	commitRecords(t, site, 6, "", "", map[storage.OID]string{6: blobClassRecord})
	bucket.failWith(func(r *http.Request, object string) int {
		if r.Method == http.MethodPut || object == "blob 3" {
			return http.StatusForbidden
		}
		return 0
	})
	for _, args := range [][]string{{"copy", d + "/a.fs", bucket.url, "-blob-dir", d + "/a"}, {"restore", bucket.url, d + "/b.fs", "-blob-dir", d + "/b"}} {
		if out := runExpecting(t, 3, "AccessDenied", args...); strings.Contains(out, "retrying") {
			t.Errorf("%s has waited:\n%s", args[0], out)
		}
	}
}

func TestInterruptedFirstBackupResumes(t *testing.T) {
	t.Parallel()
	for _, refused := range []string{"/000001-", "/manifest"} {
		t.Run(refused, func(t *testing.T) {
			t.Parallel()
			d, bucket := t.TempDir(), newUnsteadyBucket(t)
			site := siteWithDeletedFolder(t, d+"/a.fs", d+"/a")
			commitRecords(t, site, 51, "", "", map[storage.OID]string{7: strings.Repeat("ends the first part ", 1<<20)})
			commitRecords(t, site, 52, "", "", map[storage.OID]string{6: blobClassRecord})
			if err := os.Remove(filepath.Join(d, "a", blobdir.File(blobdir.Bushy, 2, minuteTID(35)))); err != nil {
				t.Fatal(err)
			}
			refuse := func(parts ...string) {
				bucket.failWith(func(r *http.Request, object string) int {
					if r.Method == http.MethodPut && slices.ContainsFunc(parts, func(part string) bool { return strings.Contains(object, part) }) {
						return http.StatusForbidden
					}
					return 0
				})
			}
			args := []string{"copy", d + "/a.fs", bucket.url, "-blob-dir", d + "/a", "-allow-missing-blobs"}
			refuse(refused)
			runExpecting(t, 3, "AccessDenied", args...)
			refuse("/000000-", "/blobs/")
			runExpecting(t, 1, "missing blob: oid 0000000000000002", args...)
			if !slices.Contains(bucket.downloads(), "blob 0") {
				t.Error("the first part was never read back")
			}
			runExpecting(t, 1, "6 transactions and 3 blobs", "restore", bucket.url, d+"/b.fs", "-blob-dir", d+"/b")
		})
	}
}

// A pack overtakes the archive. Its new base keeps the blobs that it has, without reading the source's.
func TestCopyAcceptsBlobsThatTheArchiveAlreadyHas(t *testing.T) {
	t.Parallel()
	d := t.TempDir()
	site, bucket := archivedSite(t, d, 0)
	commitRecords(t, site, 6, "", "", map[storage.OID]string{0: linkedRecord("Site")})
	commitRecords(t, site, 7, "", "", map[storage.OID]string{6: blobClassRecord})
	if err := errors.Join(site.Pack(t.Context(), storage.PackOptions{Through: minuteTID(7)}), os.Remove(blobOfMinute(d+"/a", 2))); err != nil {
		t.Fatal(err)
	}
	runExpecting(t, 0, " and 1 blob ", "copy", d+"/a.fs", bucket.url, "-blob-dir", d+"/a")
	runExpecting(t, 0, " and 6 blobs ", "restore", bucket.url, d+"/b.fs", "-blob-dir", d+"/b")
}

func TestRestoreWarnsOnceAboutDamageThatItWorksAround(t *testing.T) {
	t.Parallel()
	d := t.TempDir()
	site, backup := siteWithDeletedFolder(t, d+"/a.fs", d+"/a"), emptyArchive(t, d+"/archive", nil)
	runExpecting(t, 0, "", "copy", d+"/a.fs", backup, "-blob-dir", d+"/a")
	manifests, _ := filepath.Glob(backup + "/base/*/manifest.json")
	if err := errors.Join(os.Remove(manifests[0]), os.WriteFile(manifests[0], []byte("{broken"), 0o600)); err != nil {
		t.Fatal(err)
	}
	for _, command := range []string{"restore", "copy"} {
		out := runExpecting(t, 0, "manifest.json", command, backup, d+"/"+command+".fs", "-blob-dir", d+"/"+command)
		if wantCopyOf(t, site, 50, d+"/"+command+".fs", d+"/"+command); strings.Count(out, "warning: ") != 1 {
			t.Errorf("want one warning:\n%s", out)
		}
	}
}
