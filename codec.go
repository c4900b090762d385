package raidstorage

import "github.com/zeoraid/raidstorage/internal/mirror/transform"

// Codec transforms the records of a backend, for example to compress or encrypt them; see [WithCodec].
// Its methods are called from several goroutines at once. They may modify, retain or return their argument.
type Codec interface {
	// Encode returns the stored form of data, which is a record followed by a checksum. It must be deterministic:
	// a backend compares stored records to decide on an undo, and recomputes them for a repair. To encrypt,
	// use AES-SIV, or derive the nonce from an HMAC of data. An error counts as a failure of this backend:
	// a mirror still commits the record if enough other backends store it.
	//
	// A compressor's output can change with the version of Go or of its library. Treat that like a new key.
	Encode(data []byte) ([]byte, error)
	// Decode reverses Encode. After an error or a wrong result, a mirror reads from another backend.
	Decode(encoded []byte) ([]byte, error)
}

// WithCodec returns a backend that keeps its records encoded in b. It supports undo, blobs, packs, resyncs and
// repairs if b does, and can be mirrored with backends that have another codec or none. Blobs, oids and transaction
// metadata are stored unchanged. To use the storage without a mirror, call the result's Open. As with any wrapper,
// concurrent commits no longer share an fsync. Records that a mirror, a zeoserver or a backup spools to a temporary
// file are always encrypted, with a key that exists only in memory.
//
// b must be empty, or have been filled through the same codec. Otherwise Open returns an [*InvalidError], and leaves
// the data alone. To encode an existing database or change its key, [Mirror.Add] a new backend, and remove the old one.
// Before that, run [Mirror.Verify] with Blobs: only that shows that the remaining backends have every blob.
//
// A mirror refuses b if the codec is left out, even with Force. It also refuses b if another program has written b's
// last transaction without the codec, unless no other backend has the data. Python's ZODB.DB does that to add a root
// object. b then stays out until its files are moved away. If it is the only backend in sync, the mirror starts,
// but cannot copy that transaction.
//
// The result has another Identity than b. Its Err is set if the codec fails on a sample, or does not encode it
// deterministically.
//
// Only the backends of filestorage and memstorage can find garbage below a codec. Their References function gets
// decoded records. No other tool can parse the stored records, so none takes the objects for garbage. A mirror with
// any other backend below a codec refuses a pack with GC.
//
// Below a codec, a ZEO client needs NoPackGC. Python's server also needs "pack-gc false", removes no blob files in a
// pack, and offers no undo if it has blobs.
//
// If your program serves a mirror, put the codec below it, not in its clients. Otherwise the mirror takes its files
// for ones without their codec once they have moved, or its state directory is lost. zeoraid makes no such check.
func WithCodec(b Backend, codec Codec) Backend { return transform.Backend(b, codec) }
