// Package zeowire is the wire layer of ZEO protocol 5 for clients and servers: length-prefixed
// frames, the handshake, and messages in both encodings, pickle (Z5) and MessagePack (M5). It only
// reads and writes bytes, and has no goroutines, deadlines or policy.
//
//	frame     = 4-byte big-endian length, body
//	handshake = the server announces "Z5" or "M5"; the client answers "Z5", "M5" or "ruok"
//	message   = the tuple (id, flag, name, args)
//
// Decoding produces only a [Value]: one of a few plain types, or an exception as data. A name in a
// pickle never causes code to run. The size, depth and item count of a message are checked before
// memory is allocated for it, and anything unsupported is a [*DecodeError].
//
// A [Writer] encodes many frames into one buffer. It allocates nothing else for the messages of
// loads and commits.
package zeowire
