package native_test

import (
	"context"
	"testing"

	"github.com/zeoraid/raidstorage/internal/base/txlink"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/storage"
)

// file offers everything through its link.
type file struct {
	storage.Storage
	native.Link
}

// client implements everything itself.
type client struct {
	storage.Storage
	sumkeeper.Keeper
	native.ByteCopier
	native.Certifier
}

func (client) Traits() native.Traits { return native.Traits{Prompt: true} }

// A byte copy that bypassed a wrapper would store records that the wrapper has not transformed, and a read of a wrapper
// that counted as prompt could block the mirror. Sums that a wrapper hid would leave its file without repairs.
func TestWrapperHidesOnlyWhatWouldBypassIt(t *testing.T) {
	t.Parallel()
	f := new(file)
	native.Offer(f, native.Backend{
		Sums: client{}, Certifier: client{}, Bytes: client{}, Prompt: true,
		SavedBlobs: func(storage.TID) []string { return []string{"saved"} },
	})
	filter := func(context.Context, uint64) bool { return true }
	txlink.Set(f, txlink.Hooks{
		Stamp: func() txlink.Stamp { return 1 }, Copies: true, NewBlobFilter: func() txlink.BlobFilter { return filter },
	})
	type found struct{ sums, certifier, saved, stamp, bytes, prompt, copies, filter bool }
	below := found{sums: true, certifier: true, saved: true, stamp: true}
	for name, c := range map[string]struct {
		s    storage.Storage
		want found
	}{
		"a file":                     {f, found{true, true, true, true, true, true, true, true}},
		"a forwarder to it":          {storage.Forwarder{Inner: f}, below},
		"two forwarders":             {storage.Forwarder{Inner: storage.Forwarder{Inner: f}}, below},
		"a wrapper that embeds it":   {struct{ *file }{f}, below},
		"a wrapper without Unwrap":   {struct{ storage.Storage }{f}, found{}},
		"a file that offers nothing": {new(file), found{}},
		"a client":                   {client{}, found{sums: true, certifier: true, bytes: true, prompt: true}},
		"a forwarder to a client":    {storage.Forwarder{Inner: client{}}, found{certifier: true}},
	} {
		b, link := native.Of(c.s), txlink.Of(c.s)
		got := found{
			sums: b.Sums != nil, certifier: b.Certifier != nil, saved: b.SavedDirs(0) != nil, stamp: txlink.StampOf(link) != 0,
			bytes: b.Bytes != nil, prompt: b.Prompt, copies: txlink.Copies(link, c.s), filter: txlink.NewBlobFilter(c.s) != nil,
		}
		if got != c.want {
			t.Errorf("%s offers %+v, want %+v", name, got, c.want)
		}
	}
}
