package archive

// A segment is a tar file with two entries, compressed with zstd: one line of JSON per
// transaction, and the records. It has two zstd frames. The first ends with the tar header of the
// records, so the records can be compressed before their size is known, and the metadata can be
// read and verified without them.

import (
	"fmt"
	"path"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/zeoraid/raidstorage/storage"
)

const (
	segmentBytes  = 16 << 20 // uncompressed; a segment ends with the transaction that reaches it
	segmentSuffix = ".tar.zst"
	zstdWindow    = 1 << 20 // for writing; grouping puts the matches nearby
	maxZstdWindow = 8 << 20

	metadataEntry    = "transactions.jsonl"
	recordsEntry     = "records"
	maxMetadataBytes = 1 << 30 // a transaction with about six million blobs
	shortLineBytes   = 100     // of a transaction without user, description and extension
	checksumLen      = 32      // hex digits of the SHA-256 of the stored bytes
)

// segment is a stored segment: a part of a base, or of the log of a run.
type segment struct {
	Object
	after   storage.TID // the transaction before the first one
	through storage.TID // the last transaction; 0 if it is unknown
}

// checksum returns the checksum in the segment's key.
func (s segment) checksum() string {
	name := strings.TrimSuffix(path.Base(s.Key), segmentSuffix)
	return name[strings.LastIndexByte(name, '-')+1:]
}

// entry is a line of the metadata.
type entry struct {
	TID               hexTID    `json:"tid"`
	Time              time.Time `json:"time"`
	Status            string    `json:"status"`
	User              string    `json:"user,omitempty"`
	UserBase64        []byte    `json:"user_base64,omitempty"`
	Description       string    `json:"description,omitempty"`
	DescriptionBase64 []byte    `json:"description_base64,omitempty"`
	ExtensionBase64   []byte    `json:"extension_base64,omitempty"`
	Records           int       `json:"records"`
	Bytes             int64     `json:"bytes"` // of its records, with their headers
	Blobs             []blobRef `json:"blobs,omitempty"`
	StepsBack         bool      `json:"steps_back,omitempty"`
	Python2           bool      `json:"python2,omitempty"`
	// Consistent is described at [Point.ConsistentPoints].
	Consistent map[string]hexTID `json:"consistent,omitzero"`
	// Needs is described at [Info].
	Needs map[string]hexTID `json:"needs,omitzero"`
}

// blobRef links a record to its blob.
type blobRef struct {
	Record int    `json:"record"` // the index in the transaction
	OID    string `json:"oid"`
	Key    string `json:"key,omitempty"` // empty if the source had lost the blob
	Size   int64  `json:"size"`
	// Unconfirmed is set if a base has read it, but has not found two backends in agreement. The archive
	// may then have a damaged copy.
	Unconfirmed bool `json:"unconfirmed,omitempty"`
	// Damaged is set if the contents fail Sums, which are those of heal.DamagedBlobError.
	Damaged bool   `json:"damaged,omitempty"`
	Sums    string `json:"sums,omitempty"`
	// Inherited is set if the contents are those of an earlier generation, because the source had no undisputed copy.
	Inherited bool `json:"inherited,omitempty"`
}

func newEntry(m storage.Meta) entry {
	e := entry{TID: hexTID(m.TID), Time: m.TID.Time(), Status: string(storage.StatusNormal),
		ExtensionBase64: m.Extension, StepsBack: m.StepsBack, Python2: m.Python2}
	if e.Time.Year() > 9999 { // JSON cannot hold it
		e.Time = time.Time{}
	}
	if m.Status == storage.StatusPacked {
		e.Status = string(storage.StatusPacked)
	}
	e.User, e.UserBase64 = splitText(m.User)
	e.Description, e.DescriptionBase64 = splitText(m.Description)
	return e
}

// convertTIDs converts the values of a map, which may be nil.
func convertTIDs[To, From ~uint64](from map[string]From) map[string]To {
	if from == nil {
		return nil
	}
	to := make(map[string]To, len(from))
	for name, tid := range from {
		to[name] = To(tid)
	}
	return to
}

// splitText returns b as text if it is UTF-8, and otherwise as bytes.
func splitText(b []byte) (string, []byte) {
	if utf8.Valid(b) {
		return string(b), nil
	}
	return "", b
}

func joinText(text string, b []byte) []byte {
	if text != "" {
		return []byte(text)
	}
	return b
}

func (e *entry) meta() storage.Meta {
	return storage.Meta{TID: e.TID.tid(), Status: storage.TxnStatus(e.Status[0]), User: joinText(e.User, e.UserBase64),
		Description: joinText(e.Description, e.DescriptionBase64), Extension: e.ExtensionBase64,
		StepsBack: e.StepsBack, Python2: e.Python2}
}

// validate checks a decoded entry.
func (e *entry) validate() error {
	if e.Status != string(storage.StatusNormal) && e.Status != string(storage.StatusPacked) {
		return fmt.Errorf("transaction %v has the unknown status %q", e.TID.tid(), e.Status)
	}
	if e.Records < 0 || e.Bytes < 0 || int64(e.Records) > e.Bytes/recordHeaderLen {
		return fmt.Errorf("transaction %v cannot have %d records in %d bytes", e.TID.tid(), e.Records, e.Bytes)
	}
	next := 0
	for _, b := range e.Blobs {
		if _, ok := parseBlobKey(b.Key); !ok && b.Key != "" || b.Size < 0 || b.Record < next || b.Record >= e.Records {
			return fmt.Errorf("transaction %v has an invalid blob reference", e.TID.tid())
		}
		next = b.Record + 1
	}
	return nil
}
