package config_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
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

func TestPackGCOfAZEOBackendIsNotAgreedButFollowsEachHostsFile(t *testing.T) {
	t.Parallel()
	const remote = "<zeoclient b>\nhost two\nserver 127.0.0.1:8101\n%s\n</zeoclient>\n</raidstorage>\n"
	head, _, _ := strings.Cut(layoutFile, "start-quorum")
	head = strings.Replace(head, "</cluster>", "<host two>\naddress 127.0.0.1:8201\n</host>\n</cluster>", 1)
	onHostOne := map[string]string{"HOST": "one"}
	before := configtest.Load(t, head+fmt.Sprintf(remote, ""), onHostOne)
	after := configtest.Load(t, head+fmt.Sprintf(remote, "pack-gc false"), onHostOne)
	inSync := func(string) int { return 1 }
	agreed, err := before.Propose(before, inSync)
	if err != nil {
		t.Fatal(err)
	}
	again, err := after.Propose(after, inSync)
	if err != nil || string(again.Data) != string(agreed.Data) || again.Config != agreed.Config {
		t.Errorf("the key has changed the agreed configuration to %+v, %v", again, err)
	}
	follower, err := after.Following(agreed)
	if err != nil {
		t.Fatal(err)
	}
	if !configtest.MirrorOf(follower).Members[0].Kind.(*config.ZEOClient).NoPackGC {
		t.Error("the key of another host's backend was lost")
	}
}

func TestTheStoredLayoutKeepsItsReleasedBytes(t *testing.T) {
	t.Parallel()
	// create-dir is newer, and concerns only the backend's own host.
	c := configtest.Load(t, strings.Replace(layoutFile, "pack-keep-old", "create-dir yes\npack-keep-old", 1), nil)
	inSync := func(string) int { return 2 }
	agreed, err := c.Propose(c, inSync)
	if err != nil {
		t.Fatal(err)
	}
	if string(agreed.Data) != releasedLayout || agreed.Config != releasedDigest {
		t.Fatalf("stored %s with digest %s, want %s with %s", agreed.Data, agreed.Config, releasedLayout, releasedDigest)
	}
	// A host that has none of the backends in its file gets all their settings from etcd.
	other := configtest.Load(t, layoutFile, nil)
	configtest.MirrorOf(other).Members = nil
	follower, err := other.Following(agreed)
	if err != nil {
		t.Fatal(err)
	}
	follower, err = follower.Following(nil)
	if err != nil {
		t.Fatal(err)
	}
	if again, err := follower.Propose(follower, inSync); err != nil || string(again.Data) != releasedLayout {
		t.Errorf("after decoding, the layout is %+v, %v", again, err)
	}
}
