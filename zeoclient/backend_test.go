package zeoclient_test

import (
	"testing"

	"github.com/zeoraid/raidstorage/zeoclient"
)

func TestBackendIdentity(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ storage, identity, place string }{
		{"", "storage 1 at 127.0.0.1:1, 127.0.0.1:2", "127.0.0.1:1, 127.0.0.1:2"},
		{"main", "storage main at 127.0.0.1:1, 127.0.0.1:2", "127.0.0.1:1, 127.0.0.1:2 storage main"},
	} {
		b := zeoclient.Backend("remote", zeoclient.Options{Addresses: []string{"127.0.0.1:1", "127.0.0.1:2"}, Storage: c.storage})
		if b.Name != "remote" || b.Identity != c.identity || b.Place != c.place {
			t.Errorf("got backend %+v, want identity %q and place %q", b, c.identity, c.place)
		}
	}
}
