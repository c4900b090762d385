//go:build interop && compare

package interop_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

// distantBucket is an S3 bucket in memory that delays each request.
type distantBucket struct {
	delay time.Duration

	mu        sync.Mutex
	objects   map[string][]byte
	keys      []string  // sorted; nil after an upload
	completed time.Time // when a manifest was stored
}

func (b *distantBucket) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	<-time.After(b.delay)
	w.Header().Set("Last-Modified", time.Now().UTC().Format(http.TimeFormat))
	status, reply := b.serve(r, strings.TrimPrefix(r.URL.Path, "/bucket/"), body)
	w.Header().Set("Content-Length", strconv.Itoa(len(reply)))
	w.WriteHeader(status)
	w.Write(reply)
}

func (b *distantBucket) serve(r *http.Request, key string, body []byte) (status int, reply []byte) {
	b.mu.Lock()
	defer b.mu.Unlock()
	data, found := b.objects[key]
	switch {
	case r.Method == http.MethodPut:
		if b.objects[key], b.keys = body, nil; strings.HasSuffix(key, "/manifest.json") {
			b.completed = time.Now()
		}
		return http.StatusOK, nil
	case r.Method == http.MethodDelete:
		delete(b.objects, key)
		b.keys = nil
		return http.StatusNoContent, nil
	case key == "":
		return http.StatusOK, b.page(r.FormValue("prefix"), r.FormValue("continuation-token"))
	case found:
		return http.StatusOK, data
	}
	return http.StatusNotFound, []byte("<Error><Code>NoSuchKey</Code></Error>")
}

// page returns a page of a listing, which has at most 1,000 keys as on Amazon S3.
func (b *distantBucket) page(prefix, from string) []byte {
	if b.keys == nil {
		b.keys = slices.Sorted(maps.Keys(b.objects))
	}
	first, _ := slices.BinarySearch(b.keys, max(prefix, from))
	out := bytes.NewBufferString("<ListBucketResult>")
	for i, key := range b.keys[first:] {
		if !strings.HasPrefix(key, prefix) {
			break
		}
		if i == 1000 {
			fmt.Fprintf(out, "<IsTruncated>true</IsTruncated><NextContinuationToken>%s</NextContinuationToken>", key)
			break
		}
		fmt.Fprintf(out, "<Contents><Key>%s</Key><Size>%d</Size><LastModified>%s</LastModified></Contents>",
			key, len(b.objects[key]), time.Now().UTC().Format(time.RFC3339))
	}
	return append(out.Bytes(), "</ListBucketResult>"...)
}

// writeSmallBlobs creates the database of b, with blobs of 2 kB, ten in each transaction.
func (b *backupBench) writeSmallBlobs(blobs int) {
	b.site = b.t.TempDir()
	s, err := filestorage.Open(b.ctx, b.site+"/Data.fs", filestorage.Options{BlobDir: b.site + "/blobs", Durability: filestorage.NoSync})
	for first := 0; first < blobs && err == nil; first += 10 {
		_, err = storage.Update(b.ctx, s, storage.Meta{}, func(txn storage.Txn) (err error) {
			for oid := first; oid < min(first+10, blobs) && err == nil; oid++ {
				blob := strings.NewReader(fmt.Sprintf("%2000d", oid))
				err = storage.StoreBlob(b.ctx, txn, storage.OID(oid), 0, []byte("\x80\x03cZODB.blob\nBlob\nq\x00.\x80\x03N."), blob)
			}
			return err
		})
	}
	if err != nil || s.Close() != nil {
		b.t.Fatalf("cannot create the database: %v", err)
	}
}

// blobCommands creates an archive in a new bucket. It returns the commands that write a base to it,
// verify it and restore it.
func (b *backupBench) blobCommands(delay time.Duration) (_ *distantBucket, base, verify, restore []string) {
	bucket := &distantBucket{delay: delay, objects: make(map[string][]byte)}
	server := httptest.NewServer(bucket)
	b.t.Cleanup(server.Close)
	dir := b.fresh("restored")
	if err := os.WriteFile(dir+"/credentials", []byte("[test]\naws_access_key_id = key\naws_secret_access_key = secret\n"), 0o600); err != nil {
		b.t.Fatal(err)
	}
	url := "s3://bucket/site?endpoint=" + server.URL + "&profile=test&credentials-file=" + dir + "/credentials"
	b.run([]string{b.program, "backup", "init", url})
	return bucket, []string{b.program, "copy", "-quiet", "-blob-dir", b.site + "/blobs", b.site + "/Data.fs", url},
		[]string{b.program, "backup", "verify", "-full", url}, []string{b.program, "restore", "-quiet", "-blob-dir", dir + "/blobs", url, dir + "/Data.fs"}
}

// liveHeap runs a command, and returns the most megabytes that a garbage collection has left. Frequent
// collections make that a steadier measure than the size of the process.
func (b *backupBench) liveHeap(command []string) (peak int64) {
	log := b.work + "/collections"
	b.run(append([]string{"sh", "-c", `GOGC=10 GODEBUG=gctrace=1 "$@" 2>"$0"`, log}, command...))
	text, _ := os.ReadFile(log)
	for _, m := range regexp.MustCompile(`->(\d+) MB,`).FindAllSubmatch(text, -1) {
		live, _ := strconv.ParseInt(string(m[1]), 10, 64)
		peak = max(peak, live)
	}
	return peak
}

// TestSpeedOfBackupsOfSmallBlobs measures a base, a verification and a restore of 5,000 blobs in a
// bucket that takes 20 ms for each request. It then doubles the blobs, to find the memory for each.
// RAIDSTORAGE_SCALE multiplies their number, and must be 10 or more for a meaningful slope.
func TestSpeedOfBackupsOfSmallBlobs(t *testing.T) {
	scale := backupScale(t)
	ctx, cancel := context.WithTimeout(t.Context(), time.Duration(max(scale, 1)*5)*time.Minute)
	defer cancel()
	b := &backupBench{t: t, ctx: ctx, program: build(ctx, t), work: t.TempDir()}
	blobs, names := int(5000*scale), []string{"base", "verify", "restore"}
	var process, live [2][3]int64
	for size := range 2 {
		b.writeSmallBlobs(blobs << size)
		bucket, base, verify, restore := b.blobCommands(20 * time.Millisecond)
		for i, command := range [][]string{base, verify, restore} {
			c := b.run(command)
			process[size][i] = c.peakMB
			t.Logf("%-8s %d blobs: %v", names[i], blobs<<size, c)
			if bucket.mu.Lock(); i == 0 {
				t.Logf("%-8s %5.2f s until it is written", names[i], (c.elapsed - time.Since(bucket.completed)).Seconds())
			}
			bucket.mu.Unlock()
		}
		_, base, verify, restore = b.blobCommands(0)
		live[size] = [3]int64{b.liveHeap(base), b.liveHeap(verify), b.liveHeap(restore)}
	}
	for i, name := range names {
		t.Logf("%-8s bytes per blob: %d of the process, %d of the live heap (%d and %d MB)", name,
			(process[1][i]-process[0][i])<<20/int64(blobs), (live[1][i]-live[0][i])<<20/int64(blobs), live[0][i], live[1][i])
	}
}
