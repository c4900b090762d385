//go:build interop && compare

package interop_test

import (
	"encoding/json"
	"fmt"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/disktest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// Plone commits an image with its scales as eight new blobs.
var (
	images        = shape{"images of 8 blobs", func(n int) layout { return layout{Objects: 8 * n, PerTransaction: 8, BlobBytes: 64_000} }}
	importedBlobs = shape{"blobs in one transaction", func(n int) layout { return layout{Objects: n, PerTransaction: n, BlobBytes: 100} }}
	mediumBlobs   = shape{"blobs of 4 MB", func(n int) layout { return layout{Objects: n, BlobBytes: 4e6} }}
)

// imageFeatures are the rows of TestSpeedOfFeatures for the blobs of a Plone site.
func imageFeatures() []feature {
	return []feature{
		overZEO("Upload", "commit", sized{images, 50}, sized{importedBlobs, 500}),
		{"Standby: upload", serverWork("commit", "zeo:$standby"), peer{"`runzeo`", serverWork("commit", "zeo:$runzeo")}, []sized{{images, 50}}},
		overZEO("Download", "download", sized{mediumBlobs, 20}),
	}
}

// TestSpeedOfUploadsBesideAnEditor lets eight clients upload images without pauses, while another one commits a small
// change every 50 ms. Each backend, and runzeo, has a disk with the limits of a cloud volume, which needs root.
func TestSpeedOfUploadsBesideAnEditor(t *testing.T) {
	const uploaders, seconds, diskSize = 8, 10, 2 << 30
	ctx := speedContext(t)
	conf := fmt.Sprintf("<zeo>\n address %s\n</zeo>\n<admin>\n address %s\n</admin>\n<raidstorage 1>\n", freeAddress(t), freeAddress(t))
	for _, name := range []string{"a", "b"} {
		dir := disktest.NewSlow(t, diskSize).Dir
		conf += fmt.Sprintf(" <filestorage %s>\n  path %s/Data.fs\n  blob-dir %[2]s/blobs\n </filestorage>\n", name, dir)
	}
	peer := newRunzeo(t, disktest.NewSlow(t, diskSize).Dir)
	mirror := startRaid(ctx, t, conf+" state-dir "+t.TempDir()+"\n</raidstorage>\n")
	peer.start(ctx, t)

	table := "| | Uploads per second | The editor's median | Its 99th percentile |\n| --- | --- | --- | --- |\n"
	for _, server := range []struct{ name, address string }{{"A mirror of two files", mirror.zeo}, {"`runzeo`", peer.address}} {
		printed := must(t, ".", testutil.Python(t), "testdata/uploads.py", server.address, t.TempDir(), fmt.Sprint(uploaders), fmt.Sprint(seconds))
		var result struct{ Rate, Median, P99 float64 }
		testutil.Must(t, json.Unmarshal([]byte(printed), &result))
		table += fmt.Sprintf("| %s | %.0f | %.0f ms | %.0f ms |\n", server.name, result.Rate, 1000*result.Median, 1000*result.P99)
	}
	fmt.Print(table)
}
