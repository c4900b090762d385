// Package datafs encodes, decodes and reads the transactions of a Data.fs. It knows no storage, index or
// lock, and writes no file. Bytes that violate the format yield a [Defect], and a failed read an error.
//
// The file format is that of ZODB/FileStorage/format.py: 4 bytes of magic, followed by
// transactions. All numbers are big-endian, and field sizes are in bytes.
//
//	transaction   tid 8, length 8, status 1, lengths of user, description and extension 2 each,
//	              user, description, extension, records, length again 8 (for reading backwards)
//	record        oid 8, tid 8, position of the object's previous record 8, position of the
//	              transaction 8, zero 2 (formerly a version's length), data length 8, data
//
// A record with data length 0 holds a back pointer instead: the position of the record with the
// data, or 0 if the object was deleted or its creation undone. A transaction's length excludes its
// last 8 bytes.
//
// The files:
//
//   - format.go encodes and decodes headers.
//   - window.go buffers the reads, and txn.go reads transactions and records through that buffer.
//   - checksum.go writes and verifies transaction checksums, and damage.go reads transactions that fail them.
//   - search.go finds transactions between damaged blocks, and gap.go those behind a defect.
package datafs
