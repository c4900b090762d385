package configtest

import (
	"fmt"
	"strings"
)

// clusterFile is the configuration of two hosts. Tests insert text at %HOSTS%, %KEYS%, %MEMBER% and
// %BESIDE%.
const clusterFile = `%import gocept.zeoraid
<zeo>
  address 0.0.0.0:8100
</zeo>
<cluster main>
  etcd http://10.0.0.1:2379 http://10.0.0.2:2379
  etcd http://10.0.0.3:2379/
%KEYS%
  <host one>
    address 10.99.0.1:8200
  </host>
  <host two>
    address two.example:8200
    zeo zeo.example:8100
  </host>
%HOSTS%
</cluster>
<raidstorage main>
  <filestorage a>
    host one
    path /srv/zeo/Data.fs
    blob-dir /srv/zeo/blobs
  </filestorage>
  <filestorage b>
    host Two
    path /srv/zeo/Data.fs
    blob-dir /srv/zeo/blobs
  </filestorage>
%MEMBER%
</raidstorage>
%BESIDE%
`

// ClusterText returns [clusterFile] with the given replacements, which are pairs of old and new text.
func ClusterText(replace ...string) string {
	text := strings.NewReplacer(replace...).Replace(clusterFile)
	return strings.NewReplacer("%KEYS%", "", "%HOSTS%", "", "%MEMBER%", "", "%BESIDE%", "").Replace(text)
}

// MirrorSection returns a mirror with one file backend.
func MirrorSection(name, backendKeys, mirrorKeys string) string {
	return fmt.Sprintf("<raidstorage %s>\n<filestorage a>\npath $CONFIG_DIR/%[1]s.fs\n%s\n</filestorage>\n%s\n</raidstorage>\n", name, backendKeys, mirrorKeys)
}

// RemoteSection returns the mirror "remote", whose only backend is the ZEO server at address.
func RemoteSection(address, keys string) string {
	return fmt.Sprintf("<raidstorage remote>\nstate-dir $CONFIG_DIR/state\n<zeoclient a>\nserver %s\n%s\n</zeoclient>\n</raidstorage>\n", address, keys)
}
