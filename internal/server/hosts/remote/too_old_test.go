package remote_test

import (
	"context"
	"net"
	"testing"

	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
)

// hostWithout returns the way to a host whose offer lacks a word.
func hostWithout(t *testing.T, word string, open opener) remote.DialOptions {
	wrap := func(l net.Listener) net.Listener { return oldHostListener{l, word} }
	return dialOptions(t, serve(t, wrap, map[string]*remote.Exporter{"main/a": newExporter(t, open)}), 1)
}

func TestHostThatIsTooOldIsRefused(t *testing.T) {
	t.Parallel()
	for _, word := range []string{"log", "damaged"} {
		o := hostWithout(t, word, fileWithBlobs(t))
		o.Peer = "two"
		s, err := remote.Dial(t.Context(), o)
		if err == nil {
			s.Close()
			t.Fatalf("a host without %q was accepted", word)
		}
		if want := "host two runs 0.7.0 or earlier; upgrade all hosts to 0.10.0 first, one release at a time"; err.Error() != want {
			t.Errorf("without %q: got %q, want %q", word, err, want)
		}
	}
}

// watchedSums is a storage whose sums only report their calls.
type watchedSums struct {
	storage.Storage
	mirrorfixture.StubKeeper
}

// A host that does not know the request would run it as another one.
func TestCutBlobIsMarkedOnlyOnAHostThatOffersIt(t *testing.T) {
	t.Parallel()
	for lacks, want := range map[string]int{"nothing": 1, "cut": 0} {
		calls := make(chan struct{}, 1)
		spy := watchedSums{newEcho("", nil), func(context.Context) error {
			calls <- struct{}{}
			return nil
		}}
		s := dial(t, hostWithout(t, lacks, func(context.Context) (storage.Storage, error) { return spy, nil }))
		noError(t, native.Of(s).Sums.MarkCut(t.Context(), heal.CutBlob{OID: 1, TID: 1}))
		if len(calls) != want {
			t.Errorf("a host that lacks %s got %d calls, want %d", lacks, len(calls), want)
		}
	}
}
