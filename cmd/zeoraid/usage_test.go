package main

import (
	"context"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// commitUpload commits a root with a dangling reference, and a blob of 2 MB.
func commitUpload(t *testing.T, s storage.Storage) {
	storagetest.Commit(t, s, map[storage.OID]string{0: storagetest.Pickled("", 1, 0x99)})
	storagetest.Transact(t, s, storage.Meta{User: []byte("eve\x1b[2J"), Description: []byte("/upload")}, func(txn storage.Txn) error {
		return storage.StoreBlob(t.Context(), txn, 1, 0, []byte("cZODB.blob\nBlob\n.N."), strings.NewReader(strings.Repeat("x", 2e6)))
	})
}

func TestUsageCommand(t *testing.T) {
	t.Parallel()
	m, dir := newMirror(t, 0).mirror, t.TempDir()
	file, err := filestorage.Open(t.Context(), dir+"/Data.fs", filestorage.Options{BlobDir: dir + "/blobs"})
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close() // it stays open, as under a server
	commitUpload(t, m)
	commitUpload(t, file)
	names := strings.NewReplacer("MIRROR", "-admin "+serveAdmin(t, map[string]*raidstorage.Mirror{"main": m}), "FILE", dir+"/Data.fs", "BLOBS", dir+"/blobs")
	for _, step := range []struct {
		args   string
		status int
		output string
	}{
		{"usage MIRROR -last", 3, "no scan has completed"},
		{"usage MIRROR", 0, "2.0 MB 0x1 ZODB.blob.Blob a "},
		{"usage MIRROR -last", 0, `/upload (by eve\x1b[2J)`},
		{"usage MIRROR -json -days 7", 0, `"live_blob_bytes":2000000`},
		{"usage MIRROR -oid 0x99", 0, "object 0x99 does not exist; a dangling reference to it is at b "},
		{"usage MIRROR -cancel", 0, "no scan is running"},
		{"verify MIRROR", 0, "dangling reference: object 0x0 (persistent.mapping.PersistentMapping) refers to the missing object 0x99"},
		{"verify MIRROR", 0, "run: zeoraid usage MIRROR -oid 0x99"},
		{"verify MIRROR -json", 0, `"references":{"dangling":1,"listed":[{"oid":"0000000000000099"`},
		{"usage FILE -blob-dir BLOBS", 0, "2.0 MB 0x1 ZODB.blob.Blob a "},
		{"usage FILE", 0, "blobs were not measured"},
		{"usage FILE -json -oid 1", 0, `"state":"live"`},
		{"usage FILE -oid 5", 0, "no reachable object refers to it"},
		{"usage FILE.none", 3, "Data.fs.none"},
		{"usage FILE -oid xyz", 3, "expected an oid"},
		{"usage FILE -last", 3, "-last cannot be combined with a SOURCE"},
		{"usage FILE -days -1", 3, "-days must be"},
		{"usage MIRROR -blob-dir BLOBS", 3, "-blob-dir requires a SOURCE"},
	} {
		status, out, errs := runContext(t.Context(), strings.Fields(names.Replace(step.args))...)
		if words := strings.Join(strings.Fields(out+errs), " "); status != step.status || !strings.Contains(words, names.Replace(step.output)) {
			t.Errorf("%s: status %d, want %d and %q:\n%s%s", step.args, status, step.status, step.output, out, errs)
		}
	}
}

func TestInterruptCancelsTheUsageScan(t *testing.T) {
	t.Parallel()
	m := newMirror(t, 0).mirror
	commitUpload(t, m)
	url := serveAdmin(t, map[string]*raidstorage.Mirror{"main": m})
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	joined := make(chan *admin.Message)
	go func() {
		client := admin.Client{URL: url}
		for state := new(admin.UsageState); state != nil && state.Running == nil; {
			state, _ = client.Usage(t.Context(), "main")
		}
		end, _ := client.Do(t.Context(), "main", admin.OpUsage, admin.Request{BytesPerSecond: 1 << 10}, func(admin.Message) { interrupt() })
		joined <- end
	}()
	status, _, errs := runContext(ctx, "usage", "-admin", url, "-rate", "1KB")
	if end := <-joined; status != 3 || end == nil || !strings.Contains(end.Text, "canceled") {
		t.Errorf("status %d, %s; another client got %+v", status, errs, end)
	}
}
