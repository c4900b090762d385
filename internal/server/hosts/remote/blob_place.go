package remote

import (
	"net/url"
	"strings"

	"github.com/zeoraid/raidstorage/storage"
)

// An offer describes the backend's blob directory, so that the leader notices a replaced one (rule S12).
const (
	blobsWord       = "blobs="
	blobsUsedWord   = "blobs-used"
	blobsMissedWord = "blobs-missed"

	// maxBlobPlaceID leaves room in the line for the other words.
	maxBlobPlaceID = 128
)

var _ storage.BlobsBeside = (*client)(nil)

// BlobPlace implements storage.BlobsBeside.
func (c *client) BlobPlace() storage.BlobPlace { return c.offer.Load().blobPlace() }

// withBlobPlace appends p to an offer.
func withBlobPlace(line string, p storage.BlobPlace) string {
	if p.ID == "" || len(p.ID) > maxBlobPlaceID {
		return line
	}
	line += " " + blobsWord + url.QueryEscape(p.ID)
	if p.Used {
		line += " " + blobsUsedWord
	}
	if p.Missed {
		line += " " + blobsMissedWord
	}
	return line
}

// blobPlace is the inverse of withBlobPlace.
func (o *offer) blobPlace() storage.BlobPlace {
	for _, word := range o.capabilities {
		if escaped, ok := strings.CutPrefix(word, blobsWord); ok {
			id, _ := url.QueryUnescape(escaped) // without an id, the place is unknown
			return storage.BlobPlace{ID: id, Used: o.has(blobsUsedWord), Missed: o.has(blobsMissedWord)}
		}
	}
	return storage.BlobPlace{}
}
