package s3

import (
	"net/http"

	"github.com/zeoraid/raidstorage/archive"
)

// NewWithTransport returns a store that needs no network, and so can run in simulated time.
func NewWithTransport(cfg Config, transport http.RoundTripper) (archive.Store, error) {
	return newStore(cfg, func(bool) (http.RoundTripper, error) { return transport, nil })
}
