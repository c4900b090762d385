//go:build long

package main

import (
	"encoding/pem"
	"errors"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestBackupAndRestoreOverHTTPS(t *testing.T) {
	if ranInChild(t) {
		return
	}
	d := t.TempDir()
	bucket := httptest.NewUnstartedServer(new(testutil.Bucket))
	bucket.Config.ErrorLog = log.New(io.Discard, "", 0)
	bucket.StartTLS()
	defer bucket.Close()
	if err := errors.Join(
		os.WriteFile(d+"/ca.pem", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: bucket.Certificate().Raw}), 0o600),
		os.WriteFile(d+"/credentials", []byte("[test]\naws_access_key_id = testkey\naws_secret_access_key = testsecret\n"), 0o600),
	); err != nil {
		t.Fatal(err)
	}
	url := "s3://bucket/site?endpoint=" + bucket.URL + "&credentials-file=" + d + "/credentials&profile=test"
	conf := writeBackupConfig(t, d, "<backup offsite>\nurl s3://bucket/site\nendpoint "+bucket.URL+
		"\naccess-key-id testkey\nsecret-access-key testsecret\nkey-file DIR/key\n</backup>")
	runExpecting(t, exitFindings, "certificate", "backup", "init", url)

	t.Setenv("SSL_CERT_FILE", d+"/ca.pem")
	site := siteWithDeletedFolder(t, d+"/a.fs", d+"/a")
	runExpecting(t, exitClean, "created archive s3://bucket/site", "backup", "init", "-config", conf, "offsite")
	runExpecting(t, exitClean, "4 transactions and 3 blobs", "copy", d+"/a.fs", url, "-blob-dir", d+"/a", "-key-file", d+"/key")
	runExpecting(t, exitClean, "hashed 3 blobs", "backup", "verify", "-full", url, "-key-file", d+"/key", "-temp-dir", d)
	wantRefusal(t, d, "0 <backup> sections", "restore", "-config", conf, "other", d+"/b.fs", "-blob-dir", d+"/b")
	runExpecting(t, exitClean, "4 transactions and 3 blobs", "restore", "-config", conf, "offsite", d+"/b.fs", "-blob-dir", d+"/b")
	wantCopyOf(t, site, 50, d+"/b.fs", d+"/b")
}

func TestBackupToAStoreThatRequiresVirtualHosts(t *testing.T) {
	if ranInChild(t) {
		return
	}
	d, bucket := t.TempDir(), new(testutil.Bucket)
	store := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Host != "bucket.objects.test" {
			http.Error(w, "<Error><Code>PathStyleForbidden</Code></Error>", http.StatusForbidden)
			return
		}
		r.URL.Path = "/bucket" + r.URL.Path
		bucket.ServeHTTP(w, r)
	}))
	defer store.Close()
	for name, value := range map[string]string{ // as the proxy, the store needs no DNS name
		"HTTP_PROXY": store.URL, "NO_PROXY": "localhost", "AWS_ACCESS_KEY_ID": "testkey", "AWS_SECRET_ACCESS_KEY": "testsecret",
	} {
		t.Setenv(name, value)
	}
	const url = "s3://bucket/site?endpoint=http://objects.test&virtual-host=yes"
	conf := writeBackupConfig(t, d, "<backup offsite>\nurl s3://bucket/site\nendpoint http://objects.test\nvirtual-host yes\n</backup>")
	site := siteWithDeletedFolder(t, d+"/a.fs", d+"/a")
	runExpecting(t, exitClean, "created archive", "backup", "init", "-config", conf, "offsite")
	runExpecting(t, exitClean, "4 transactions and 3 blobs", "copy", d+"/a.fs", url, "-blob-dir", d+"/a")
	runExpecting(t, exitClean, "4 transactions and 3 blobs", "restore", url, d+"/b.fs", "-blob-dir", d+"/b")
	wantCopyOf(t, site, 50, d+"/b.fs", d+"/b")
}
