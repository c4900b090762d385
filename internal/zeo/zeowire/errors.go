package zeowire

import "fmt"

// FrameError reports a frame that exceeds the limit. The stream is unusable unless the frame is
// skipped.
type FrameError struct {
	Length int64 // in bytes
	Limit  int64
}

func (e *FrameError) Error() string {
	return fmt.Sprintf("zeowire: frame of %d bytes exceeds the limit of %d", e.Length, e.Limit)
}

// HandshakeError reports that the peer's first frame is not a supported handshake.
type HandshakeError struct {
	Received []byte // a prefix of the frame
}

func (e *HandshakeError) Error() string {
	return fmt.Sprintf("zeowire: %q is not a protocol 5 handshake", e.Received)
}

// DecodeError reports an invalid or unsupported message.
type DecodeError struct {
	Encoding Encoding
	Offset   int // in the frame's body
	Reason   string
	// Begin is set if the message is a tpc_begin whose metadata is the problem. It is that call without the metadata.
	Begin *Message
}

func (e *DecodeError) Error() string {
	return fmt.Sprintf("zeowire: %v message, offset %d: %s", e.Encoding, e.Offset, e.Reason)
}

// EncodeError reports a Value that the encoding cannot represent, or that is nested too deeply.
type EncodeError struct {
	Encoding Encoding
	Reason   string
}

func (e *EncodeError) Error() string {
	return fmt.Sprintf("zeowire: %v message: %s", e.Encoding, e.Reason)
}
