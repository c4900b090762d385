package config_test

import (
	"strings"
	"testing"
)

const layoutFile = `<zeo>
address 127.0.0.1:8100
</zeo>
<cluster>
etcd http://127.0.0.1:2379
<host one>
address 127.0.0.1:8200
</host>
</cluster>
<raidstorage main>
start-quorum 1
<filestorage a>
host one
path /missing/Data.fs
blob-dir /missing/blobs
pack-keep-old no
</filestorage>
<zeoclient b>
host one
server 127.0.0.1:8101
server /missing/socket
storage other
client-label private
shared-blob-dir yes
blob-dir /missing/shared
</zeoclient>
<mappingstorage c>
host one
role async
bandwidth 1KB
</mappingstorage>
</raidstorage>
`

// releasedLayout and releasedDigest are what the first release with an agreed configuration stores for layoutFile.
const (
	releasedDigest = "25a2ed8a77518339"
	releasedLayout = `{"hosts":{"one":{"Host":"127.0.0.1","Port":8200,"Path":""}},` +
		`"mirrors":{"main":{"start_quorum":1,"backends":{` +
		`"a":{"host":"one","role":"full","file":{"Path":"/missing/Data.fs","BlobDir":"/missing/blobs","ReadOnly":false,"PackGC":true,"PackKeepOld":false,"MakeDirs":false,"UseUmask":false}},` +
		`"b":{"host":"one","role":"full","zeo":{"Servers":[{"Host":"127.0.0.1","Port":8101,"Path":""},{"Host":"","Port":0,"Path":"/missing/socket"}],"Storage":"other",` +
		`"ReadOnly":false,"ReadOnlyFallback":false,"Wait":false,"WaitTimeout":0,"CacheBytes":0,"Label":"","SharedBlobDir":"/missing/shared","TLS":null}},` +
		`"c":{"host":"one","role":"async","bandwidth":1024}}}}}`
)

func TestTheStoredLayoutKeepsItsReleasedBytes(t *testing.T) {
	t.Parallel()
	// create-dir is newer, and concerns only the backend's own host.
	c := load(t, strings.Replace(layoutFile, "pack-keep-old", "create-dir yes\npack-keep-old", 1), nil)
	inSync := func(string) int { return 2 }
	agreed, err := c.Propose(c, inSync)
	if err != nil {
		t.Fatal(err)
	}
	if string(agreed.Data) != releasedLayout || agreed.Config != releasedDigest {
		t.Fatalf("stored %s with digest %s, want %s with %s", agreed.Data, agreed.Config, releasedLayout, releasedDigest)
	}
	// A host that has none of the backends in its file gets all their settings from etcd.
	other := load(t, layoutFile, nil)
	mirrorOf(other).Members = nil
	follower, err := other.Following(agreed)
	if err != nil {
		t.Fatal(err)
	}
	follower.Cluster.Agreed = nil
	if again, err := follower.Propose(follower, inSync); err != nil || string(again.Data) != releasedLayout {
		t.Errorf("after decoding, the layout is %+v, %v", again, err)
	}
}
