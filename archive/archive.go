package archive

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/bits"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/klauspost/compress/zstd"

	"github.com/zeoraid/raidstorage/internal/base/pool"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

const formatVersion = 1

// Options configures access to an archive. The zero value suits an unencrypted archive.
type Options struct {
	// Key is the contents of an age identity file; see [GenerateKey]. An archive that [Init]
	// created with a key requires one, and any other archive refuses one.
	Key []byte
	// Recipients are the age public keys of further identities that can open the archive, for
	// escrow. They require Key and are fixed by [Init]. [Open] fails if one is not among them.
	Recipients []string
	// TempDir holds very large transactions and the files that verification restores. The
	// default is [os.TempDir].
	TempDir string
}

// Archive is an open archive. It is safe for concurrent use, and needs no closing.
type Archive struct {
	store  timedStore
	opts   Options
	header document
	keys   *keyring // nil if the archive is not encrypted
	// pipelined makes parts of a base compress and upload while the next is filled. Only Sync sets it,
	// because Run shares its machine with the server.
	pipelined bool
	direct    bool          // reads bypass the page cache, which would hide a bad sector from a verification
	kept      *keptSegments // nil except in the repair of blocks, which also reads no segments ahead

	builders  pool.Of[builder]
	decoders  pool.Of[zstd.Decoder]
	buffers   pool.Of[bytes.Buffer]
	documents *sync.Map // the contents of runs, manifests and results, which never change
}

// header is the contents of archive.json.
type header struct {
	Format     string    `json:"format"`
	Version    int       `json:"version"`
	Created    time.Time `json:"created"`
	Encryption string    `json:"encryption"`       // "none" or "age"
	Sealed     []byte    `json:"sealed,omitempty"` // the encrypted secrets
}

const formatName = "raidstorage-archive"

// checkOptions validates the arguments of a constructor, and returns the keys in opts.
func checkOptions(store Store, opts Options) (*keyring, error) {
	if store == nil {
		return nil, &storage.InvalidError{Op: "configure archive", Reason: "the store is nil"}
	}
	return parseKeys(opts)
}

// Init creates an archive in store, which must be empty. It returns [ErrExists] if store holds an
// archive already. The first source that is archived becomes the owner.
func Init(ctx context.Context, store Store, opts Options) (*Archive, error) {
	keys, err := checkOptions(store, opts)
	if err != nil {
		return nil, err
	}
	a := &Archive{store: timedStore{store}, documents: new(sync.Map)}
	switch err := a.loadHeader(ctx, new(header)); {
	case err == nil || errors.Is(err, ErrDamaged) || errors.Is(err, ErrVersion):
		return nil, newError(ErrExists, "", "create archive %s: an archive already exists there", store.Name())
	case !errors.Is(err, ErrNotArchive):
		return nil, fmt.Errorf("create archive %s: %w", store.Name(), err)
	}
	for o, err := range a.store.List(ctx, "") {
		if err == nil {
			err = fmt.Errorf("the location is not empty: it holds %q", o.Key)
		}
		return nil, fmt.Errorf("create archive %s: %w", store.Name(), err)
	}
	h := header{Format: formatName, Version: formatVersion, Created: time.Now().UTC(), Encryption: "none"}
	if keys != nil {
		h.Encryption = "age"
		h.Sealed, err = keys.seal()
	}
	if err == nil {
		err = a.putDocument(ctx, headerKey, h)
	}
	if err != nil {
		return nil, fmt.Errorf("create archive %s: %w", store.Name(), err)
	}
	return Open(ctx, store, opts)
}

// Open opens the archive in store, and writes nothing. It returns [ErrNotArchive], [ErrVersion] or
// [ErrKey] if it cannot use the archive.
func Open(ctx context.Context, store Store, opts Options) (*Archive, error) {
	keys, err := checkOptions(store, opts)
	if err != nil {
		return nil, err
	}
	a := &Archive{store: timedStore{store}, opts: opts, keys: keys, documents: new(sync.Map)}
	if err := a.readHeader(ctx); err != nil {
		return nil, fmt.Errorf("open archive %s: %w", store.Name(), err)
	}
	return a, nil
}

// reopen opens the archive as another machine would, with nothing that has been read before.
func (a *Archive) reopen(ctx context.Context) (*Archive, error) {
	fresh, err := Open(heal.Direct(ctx), a.store.Store, a.opts)
	if err == nil {
		fresh.direct = true
	}
	return fresh, err
}

// isNewerHeader reports whether data is the header of a later format, whose other fields may have
// other types, and not one whose version has a flipped bit.
func (a *Archive) isNewerHeader(data []byte) bool {
	var h struct{ Version uint }
	if json.Unmarshal(data, &h) != nil || h.Version <= formatVersion {
		return false
	}
	field := func(version uint) []byte { return fmt.Appendf(nil, `"version": %d`, version) }
	return bits.OnesCount(h.Version^formatVersion) != 1 || !a.header.hasCopy(bytes.Replace(data, field(h.Version), field(formatVersion), 1))
}

// loadHeader reads the header or its copy.
func (a *Archive) loadHeader(ctx context.Context, h *header) error {
	data, err := a.getBytes(ctx, headerKey)
	if err != nil {
		return err
	}
	objects, err := a.list(ctx, headerCopies)
	if err != nil {
		return err
	}
	a.header = document{key: headerKey, copies: slices.DeleteFunc(objects, func(o Object) bool {
		return !strings.HasSuffix(o.Key, copySuffix)
	})}
	if a.isNewerHeader(data) {
		_ = json.Unmarshal(data, h) // for the version
		return newError(ErrVersion, "upgrade zeoraid",
			"format version %d is newer than this release supports (%d)", h.Version, formatVersion)
	}
	if data != nil {
		a.header.original.Key = headerKey
		a.documents.Store(documentVersion(a.header.original), data)
	} else if len(a.header.copies) == 0 {
		return newError(ErrNotArchive, `check the location and that its disk is mounted; only if there was never an archive, run "zeoraid backup init" as the server's user`,
			"not an archive: %s is missing", headerKey)
	}
	if err := a.readDocument(ctx, &a.header, h); err != nil || a.header.data != nil {
		return err
	}
	return a.header.damage
}

func (a *Archive) readHeader(ctx context.Context) error {
	var h header
	err := a.loadHeader(ctx, &h)
	if errors.Is(err, ErrNotArchive) || errors.Is(err, ErrDamaged) {
		err = a.inferHeader(ctx, &h, err)
	}
	switch {
	case err != nil:
		return err
	case h.Format != formatName || h.Version < 1:
		return newError(ErrNotArchive, "", "not an archive: %s belongs to another program", headerKey)
	case h.Encryption == "none" && a.keys == nil:
		return nil
	case h.Encryption == "none": // or the caller would upload in clear what it wants encrypted
		return newError(ErrKey, "omit the key file, or create a new archive with it", "a key was given, but the archive is not encrypted")
	case h.Encryption != "age":
		return newError(ErrVersion, "upgrade zeoraid", "unknown encryption %q", h.Encryption)
	case a.keys == nil:
		const hint = "name the archive's key file with -key-file, or with key-file in its <backup> section"
		return newError(ErrKey, hint, "the archive is encrypted, and no key was given")
	case a.header.data == nil:
		return nil
	}
	return a.keys.unseal(h.Sealed)
}

// Name returns the location of the archive.
func (a *Archive) Name() string { return a.store.Name() }

// Encrypted reports whether the segments and blobs are encrypted.
func (a *Archive) Encrypted() bool { return a.keys != nil }

// Adopt makes the source with the given [Source.ID] the owner of the archive. If id is empty, it offers
// the archive to the next source that starts a run, unless the present owner turns out to be running.
// Either way, the archive accepts only the database that it holds. Adopt also ends a report of clones,
// and accepts the loss of each [Timeline.Undecided]. Nothing is deleted, but those and the previous owner's
// timelines expire like any others.
//
// With an empty id, the next source archives nothing until 30 seconds after its first start, so that the present
// owner can object. Until then, its packs and its final upload fail; a later start uploads the commits. To wait
// beforehand, call [Archive.AskOwner], and then Adopt with the new mirror's Status().Membership.Mirror.
// Never adopt for a rehearsal: a mirror that has been replaced refuses commits.
func (a *Archive) Adopt(ctx context.Context, id string) error {
	adoption := &run{Adopt: true, Source: id}
	runs, err := a.loadRuns(ctx)
	if err == nil {
		err = a.putRun(ctx, adoption, runs)
	}
	if err == nil && id == "" { // a running owner objects now, and not only when a mirror asks during its next outage
		_ = a.putBytes(ctx, claimPrefix+adoption.id+claimSuffix, []byte("\n"))
	}
	if err != nil {
		return fmt.Errorf("adopt archive %s: %w", a.Name(), err)
	}
	return nil
}
