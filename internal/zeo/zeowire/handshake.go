package zeowire

import (
	"bytes"
	"slices"
)

// Encoding is a message encoding. Its value is the letter in the handshake.
type Encoding byte

const (
	Pickle  Encoding = 'Z' // pickle, protocol 3
	Msgpack Encoding = 'M' // MessagePack
	// Pickle2 is pickle as Python 2 uses it, with one str type for text and bytes. Its clients also
	// send Z, and are recognized by their first message; see [Message.Python2].
	Pickle2 Encoding = 'z'
)

// String returns the name of the encoding.
func (e Encoding) String() string {
	switch e {
	case Pickle:
		return "pickle"
	case Msgpack:
		return "msgpack"
	case Pickle2:
		return "Python 2 pickle"
	}
	return "unknown"
}

// MaxHandshake limits the first frame of a connection, in bytes.
const MaxHandshake = 64

const protocolVersion = "5"

// Handshake returns the body of the first frame in either direction: "Z5" or "M5".
func (e Encoding) Handshake() []byte {
	if e == Pickle2 {
		e = Pickle
	}
	return append([]byte{byte(e)}, protocolVersion...)
}

// ParseAnnouncement parses the first frame of a server and returns the encoding that it prefers, or
// a [*HandshakeError]. The client's answer decides the encoding. Versions after 5 are accepted,
// because the client answers with 5. Versions are compared as strings, as in ZEO.
func ParseAnnouncement(body []byte) (Encoding, error) {
	enc, version, ok := splitHandshake(body)
	if !ok || version < protocolVersion {
		return 0, handshakeError(body)
	}
	return enc, nil
}

// Answer is the first frame of a client.
type Answer struct {
	Encoding Encoding // for all further frames, in both directions
	// RUOK requests the server's status. The server sends one frame of JSON and disconnects.
	RUOK bool
	// Old is one of [OldProtocols] for a client older than ZEO 5, and otherwise empty. Such clients
	// use pickle. The versions are compared as strings.
	Old string
}

// OldProtocols returns the protocol versions of ZODB3 up to 3.7, 3.8, 3.9, 3.10 and ZEO 4, oldest
// first. All these clients accept an announcement of protocol 5 and answer with their own version.
func OldProtocols() []string { return []string{"303", "308", "309", "310", "3101", "4"} }

// RUOK returns the body of a status request.
func RUOK() []byte { return []byte("ruok") }

// ParseAnswer parses the first frame of a client: Z5, M5, an old protocol, or ruok. Anything else
// is a [*HandshakeError].
func ParseAnswer(body []byte) (Answer, error) {
	if bytes.Equal(body, RUOK()) {
		return Answer{RUOK: true}, nil
	}
	enc, version, ok := splitHandshake(body)
	switch {
	case ok && version == protocolVersion:
		return Answer{Encoding: enc}, nil
	case ok && enc == Pickle && slices.Contains(OldProtocols(), version):
		return Answer{Encoding: enc, Old: version}, nil
	}
	return Answer{}, handshakeError(body)
}

func splitHandshake(body []byte) (enc Encoding, version string, ok bool) {
	if len(body) < 2 || len(body) > MaxHandshake {
		return 0, "", false
	}
	enc = Encoding(body[0])
	return enc, string(body[1:]), enc == Pickle || enc == Msgpack
}

func handshakeError(body []byte) error {
	return &HandshakeError{Received: bytes.Clone(body[:min(len(body), MaxHandshake)])}
}
