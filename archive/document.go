package archive

// The header, the runs and the manifests are small documents without which intact data is useless.
// Each has a copy whose key holds the checksum of both (rule B11).

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
)

const (
	copySuffix       = ".copy"
	headerCopies     = "header/"
	maxDocumentBytes = 256 << 20 // the manifest of a base of about 25 TB
)

// document is a document and its copies, as listed.
type document struct {
	key      string
	original Object   // without a key if it is not listed
	copies   []Object // none in an archive of release 0.3.0
	data     []byte   // set by readDocument; nil if no object is usable
	damage   error    // set by readDocument if the original is not usable
}

// add files an object as the original or as a copy.
func (d *document) add(o Object) {
	if o.Key == d.key {
		d.original = o
	} else {
		d.copies = append(d.copies, o)
	}
}

func (d *document) objects() []Object {
	if d.original.Key == "" {
		return d.copies
	}
	return append(slices.Clone(d.copies), d.original)
}

// stored returns when the document was first stored. One of its objects may have been rewritten since.
func (d *document) stored() (at time.Time) {
	for _, o := range d.objects() {
		if at.IsZero() || o.Modified.Before(at) {
			at = o.Modified
		}
	}
	return at
}

// copyKey returns the key of the copy of a document.
func copyKey(key string, data []byte) string {
	sum := sha256.Sum256(data)
	name := hex.EncodeToString(sum[:])[:checksumLen] + copySuffix
	switch dir, file := path.Split(key); {
	case key == headerKey:
		return headerCopies + name
	case file == manifestName:
		return dir + name
	}
	return strings.TrimSuffix(key, ".json") + "-" + name
}

// hasCopy reports whether a copy with the checksum of data is listed.
func (d *document) hasCopy(data []byte) bool {
	key := copyKey(d.key, data)
	return slices.ContainsFunc(d.copies, func(o Object) bool { return o.Key == key })
}

func encodeJSON(v any) ([]byte, error) {
	data, err := json.MarshalIndent(v, "", " ")
	return append(data, '\n'), err
}

func (a *Archive) putBytes(ctx context.Context, key string, data []byte) error {
	return a.put(ctx, key, bytes.NewReader(data), int64(len(data)))
}

// putDocument stores v under key, and then its copy. The document counts even if that fails, and an
// archiver adds the copy later.
func (a *Archive) putDocument(ctx context.Context, key string, v any) error {
	data, err := encodeJSON(v)
	if len(data) > maxDocumentBytes { // it could not be read again
		return fmt.Errorf("store %s: it has %d bytes, and the limit is %d", key, len(data), maxDocumentBytes)
	}
	if err == nil {
		err = a.putBytes(ctx, key, data)
	}
	if err == nil {
		_ = a.putBytes(ctx, copyKey(key, data), data)
	}
	return err
}

// getBytes returns a small object, or nil if it does not exist. One with a bad sector seems empty, and so corrupt.
func (a *Archive) getBytes(ctx context.Context, key string) ([]byte, error) {
	body, err := a.download(ctx, key)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	defer body.Close()
	data, err := io.ReadAll(io.LimitReader(body, maxDocumentBytes))
	if errtype.Is[*badSectorError](err) {
		return []byte{}, nil
	}
	if err != nil {
		return nil, fmt.Errorf("download %s: %w", key, err)
	}
	return data, nil
}

// documentVersion returns the key of an object in the cache. An operator may put an object back.
func documentVersion(o Object) string { return fmt.Sprint(o.Key, " ", o.Modified.UnixNano()) }

// readDocument sets the data and the damage of d, and decodes the data into v. It returns only a
// failure of the store.
func (a *Archive) readDocument(ctx context.Context, d *document, v any) error {
	for _, o := range slices.Backward(d.objects()) { // the original first
		cached, _ := a.documents.Load(documentVersion(o))
		data, ok := cached.([]byte)
		if !ok {
			var err error
			if data, err = a.getBytes(ctx, o.Key); err != nil {
				return err
			}
		}
		if (d.hasCopy(data) || len(d.copies) == 0) && utf8.Valid(data) && json.Unmarshal(data, v) == nil {
			a.documents.Store(documentVersion(o), data)
			d.data, d.damage = data, nil
			if o.Key != d.key {
				d.damage = damaged(d.key, "it is missing or corrupt, but its copy is intact")
			}
			return nil
		}
	}
	d.damage = damaged(d.key, "it is missing or corrupt")
	return nil
}

// inspect downloads the original and the copy of a document that has been read, and returns the keys
// of those that are missing and those that are corrupt.
func (a *Archive) inspect(ctx context.Context, d *document) (missing, corrupt []string, err error) {
	for _, key := range []string{d.key, copyKey(d.key, d.data)} {
		switch data, err := a.getBytes(ctx, key); {
		case err != nil:
			return nil, nil, err
		case data == nil:
			missing = append(missing, key)
		case d.key == headerKey && a.isNewerHeader(data):
			return nil, nil, newError(ErrVersion, "upgrade zeoraid", "a newer release has changed the format")
		case !bytes.Equal(data, d.data):
			corrupt = append(corrupt, key)
		}
	}
	return missing, corrupt, nil
}

// repairDocument writes the missing objects of a document again, and the corrupt ones if it may
// delete. It returns the keys that it has written.
func (a *Archive) repairDocument(ctx context.Context, d *document, mayDelete bool) ([]string, error) {
	keys, corrupt, err := a.inspect(ctx, d)
	if err != nil || len(keys) == 2 && d.key != headerKey { // it has expired since the listing
		return nil, err
	}
	if mayDelete {
		keys = append(keys, corrupt...)
	}
	for _, key := range keys {
		if slices.Contains(corrupt, key) {
			err = a.deleteAll(ctx, []string{key})
		}
		if err == nil {
			err = a.putBytes(ctx, key, d.data)
		}
		if err != nil {
			return nil, fmt.Errorf("repair %s: %w", key, err)
		}
	}
	return keys, nil
}

// documentsOf returns the documents that a restore from h can need.
func (a *Archive) documentsOf(h *history) []*document {
	all := []*document{&a.header}
	for _, r := range h.runs {
		all = append(all, &r.document)
	}
	for _, b := range h.bases {
		all = append(all, &b.document)
	}
	if b := h.withoutManifest(); b != nil {
		all = append(all, &b.document)
	}
	return all
}

// repairDocuments repairs the header, and those documents of h that the listing shows to be damaged
// or without a copy. If all is set, it downloads the others too. repaired is called concurrently.
func (a *Archive) repairDocuments(ctx context.Context, h *history, all, mayDelete bool, repaired func(key string)) error {
	return parallel(ctx, a.documentsOf(h), func(ctx context.Context, d *document) error {
		if d.data == nil {
			return nil
		}
		mustDownload := all || d.key == headerKey
		if !mustDownload && d.damage == nil && d.hasCopy(d.data) {
			return nil
		}
		keys, err := a.repairDocument(ctx, d, mayDelete)
		for _, key := range keys {
			if key == d.key || d.hasCopy(d.data) { // a first copy is no repair
				repaired(key)
			}
		}
		return err
	})
}
