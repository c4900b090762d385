package readahead

import (
	"encoding/binary"

	"github.com/zeoraid/raidstorage/storage"
)

// Names and limits of the protocol extension, which README.md describes.
const (
	InfoKey = "raidstorage.read_ahead" // in the reply to get_info; its value is (Version, token)
	Version = 1

	Alive       = "alive"
	AttachLoads = "attach_loads"
	LoadAhead   = "load_ahead"
	SetHeld     = "set_held"

	MaxUsed    = 8192    // oids that count in a report of used objects
	MaxHeld    = 32768   // oids that count in set_held
	MaxObjects = 512     // extra objects in a reply
	MaxBytes   = 1 << 20 // bytes of their records
)

// AppendOID appends oid to a packed list of oids.
func AppendOID(packed []byte, oid storage.OID) []byte {
	return binary.BigEndian.AppendUint64(packed, uint64(oid))
}

// Unpack returns at most the last limit oids of a packed list. ok is false if it is malformed.
func Unpack(packed []byte, limit int) (oids []storage.OID, ok bool) {
	if len(packed)%8 != 0 {
		return nil, false
	}
	oids = make([]storage.OID, min(len(packed)/8, limit))
	packed = packed[len(packed)-8*len(oids):]
	for i := range oids {
		oids[i] = storage.OID(binary.BigEndian.Uint64(packed[8*i:]))
	}
	return oids, true
}
