package zeowire

import (
	"encoding/binary"
	"math"
	"weak"

	"github.com/zeoraid/raidstorage/internal/format/pickle"
	"github.com/zeoraid/raidstorage/storage"
)

// Writer appends frames to a reusable buffer. The methods for frequent messages do not allocate
// once the buffer is large enough. Only Encoding must be set. A Writer is not safe for concurrent
// use.
type Writer struct {
	Encoding Encoding
	buf      []byte
	dropped  weak.Pointer[[]byte] // the large buffer of the last Reset, until the next garbage collection
}

// Bytes returns the frames since the last Reset. The slice is valid until the next call.
func (w *Writer) Bytes() []byte { return w.buf }

// Len returns len(w.Bytes()).
func (w *Writer) Len() int { return len(w.buf) }

// Reset drops the frames, and also the buffer if it has grown large.
func (w *Writer) Reset() {
	if cap(w.buf) > maxRetainedBuffer {
		w.dropped = weak.Make(new(w.buf))
		w.buf = nil
	}
	w.buf = w.buf[:0]
}

// reclaim continues in the dropped buffer, if that suits a record of size bytes for which the current one has no space.
func (w *Writer) reclaim(size int) {
	need := len(w.buf) + size
	if need <= cap(w.buf) {
		return
	}
	if b := w.dropped.Value(); b != nil && need <= cap(*b) && cap(*b) <= 2*need {
		w.buf = append((*b)[:0], w.buf...)
		w.dropped = weak.Pointer[[]byte]{}
	}
}

// Take transfers the frames since the last Reset to the caller.
func (w *Writer) Take() []byte {
	b := w.buf
	w.buf = nil
	return b
}

// Raw appends a frame with the given body, such as a handshake.
func (w *Writer) Raw(body []byte) error {
	return w.frame(append(BeginFrame(w.buf), body...), nil)
}

// Message appends a message. It returns an [*EncodeError] if the encoding cannot represent a value,
// and a [*FrameError] if the message is too long. An error leaves the buffer unchanged.
func (w *Writer) Message(m Message) error {
	dst := BeginFrame(w.buf)
	switch w.Encoding {
	case Pickle, Pickle2:
		return w.frame(appendPickleMessage(w.Encoding, dst, m))
	case Msgpack:
		return w.frame(appendMsgpackMessage(dst, m))
	}
	return &EncodeError{Encoding: w.Encoding, Reason: "unknown encoding"}
}

// frame completes the frame that dst adds to w.buf, unless err is set.
func (w *Writer) frame(dst []byte, err error) error {
	if err == nil {
		err = EndFrame(dst, len(w.buf))
	}
	if err != nil {
		return err
	}
	w.buf = dst
	return nil
}

// LoadBefore appends the call loadBefore(oid, tid). The tid is exclusive.
func (w *Writer) LoadBefore(id ID, oid storage.OID, tid storage.TID) error {
	p := w.begin(4)
	p.id(id)
	p.bool(false)
	p.text(LoadBefore)
	p.tuple(2)
	p.bytes8(uint64(oid))
	p.bytes8(uint64(tid))
	p.endTuple(2)
	return w.end(&p)
}

// LoadReply appends the reply to loadBefore. end is the tid of the next revision, or 0 if the
// record is current.
func (w *Writer) LoadReply(id ID, data []byte, serial, end storage.TID) error {
	if int64(len(data)) > maxFrameLength {
		return &FrameError{Length: int64(len(data)), Limit: maxFrameLength}
	}
	w.reclaim(len(data))
	p := w.begin(4)
	p.id(id)
	p.small(byte(Sync))
	p.text(Reply)
	p.tuple(3)
	p.bytes(data)
	p.bytes8(uint64(serial))
	if end == 0 {
		p.none()
	} else {
		p.bytes8(uint64(end))
	}
	p.endTuple(3)
	return w.end(&p)
}

// StoreA appends the asynchronous call storea(oid, serial, data, txn). serial is the revision that
// was read, or 0 for a new object.
func (w *Writer) StoreA(oid storage.OID, serial storage.TID, data []byte, txn int64) error {
	if int64(len(data)) > maxFrameLength {
		return &FrameError{Length: int64(len(data)), Limit: maxFrameLength}
	}
	p := w.begin(4)
	p.small(0)
	p.bool(true)
	p.text(StoreA)
	p.tuple(4)
	p.bytes8(uint64(oid))
	p.bytes8(uint64(serial))
	p.bytes(data)
	p.int(txn)
	p.endTuple(4)
	return w.end(&p)
}

// InvalidateTransaction appends the async call invalidateTransaction(tid, oids).
func (w *Writer) InvalidateTransaction(tid storage.TID, oids []storage.OID) error {
	if int64(len(oids)) > math.MaxUint32/10 { // each takes 10 bytes
		return &FrameError{Length: 10 * int64(len(oids)), Limit: maxFrameLength}
	}
	p := w.begin(4)
	p.small(0)
	p.bool(true)
	p.text(InvalidateTransaction)
	p.tuple(2)
	p.bytes8(uint64(tid))
	p.oids(oids)
	p.endTuple(2)
	return w.end(&p)
}

// appender encodes a message of fixed shape in either encoding. It lives on the stack, so it does
// not allocate.
type appender struct {
	dst     []byte
	pickle  bool
	python2 bool // Pickle2
	err     error
}

// begin starts a frame with a tuple of n items.
func (w *Writer) begin(n int) appender {
	p := appender{dst: BeginFrame(w.buf), pickle: w.Encoding != Msgpack, python2: w.Encoding == Pickle2}
	switch w.Encoding {
	case Pickle:
		p.dst = append(p.dst, pickle.Proto, 3)
	case Pickle2:
		p.dst = append(p.dst, pickle.Proto, 2)
	case Msgpack:
	default:
		p.err = &EncodeError{Encoding: w.Encoding, Reason: "unknown encoding"}
	}
	p.tuple(n)
	return p
}

func (w *Writer) end(p *appender) error {
	p.endTuple(4)
	if p.pickle {
		p.dst = append(p.dst, pickle.Stop)
	}
	return w.frame(p.dst, p.err)
}

func (p *appender) tuple(n int) {
	if p.pickle {
		if n > 3 {
			p.dst = append(p.dst, pickle.Mark)
		}
		return
	}
	p.dst = appendMsgpackArrayHeader(p.dst, n)
}

func (p *appender) endTuple(n int) {
	switch {
	case !p.pickle:
	case n > 3:
		p.dst = append(p.dst, pickle.Tuple)
	default: // never empty here
		p.dst = append(p.dst, pickle.Tuple1-1+byte(n))
	}
}

func (p *appender) id(id ID) {
	if p.pickle {
		e := pickleEncoder{dst: p.dst, python2: p.python2}
		e.id(id)
		p.dst = e.dst
		return
	}
	e := msgpackEncoder{dst: p.dst}
	e.id(id)
	p.dst = e.dst
	if e.reason != "" {
		p.err = &EncodeError{Encoding: Msgpack, Reason: e.reason}
	}
}

func (p *appender) none() {
	if p.pickle {
		p.dst = append(p.dst, pickle.None)
		return
	}
	p.dst = append(p.dst, mpNil)
}

func (p *appender) bool(b bool) {
	switch {
	case p.pickle && b:
		p.dst = append(p.dst, pickle.NewTrue)
	case p.pickle:
		p.dst = append(p.dst, pickle.NewFalse)
	case b:
		p.dst = append(p.dst, mpTrue)
	default:
		p.dst = append(p.dst, mpFalse)
	}
}

// small appends an int below 128.
func (p *appender) small(n byte) {
	if p.pickle {
		p.dst = append(p.dst, pickle.BinInt1)
	}
	p.dst = append(p.dst, n)
}

func (p *appender) int(n int64) {
	if p.pickle {
		p.dst = appendPickleInt(p.dst, n)
		return
	}
	p.dst = appendMsgpackInt(p.dst, n)
}

func (p *appender) text(s string) {
	switch {
	case p.python2:
		p.dst = append(appendPickleStrHeader(p.dst, len(s)), s...)
		return
	case p.pickle:
		p.dst = appendPickleText(p.dst, s)
		return
	}
	p.dst = appendMsgpackText(p.dst, s)
}

func (p *appender) bytes(b []byte) {
	switch {
	case p.python2 && len(b) > math.MaxInt32:
		p.err = &EncodeError{Encoding: Pickle2, Reason: "record is 2 GiB or larger, which Python 2 cannot read"}
		return
	case p.python2:
		p.dst = appendPickleStrHeader(p.dst, len(b))
	case p.pickle:
		p.dst = appendPickleBytesHeader(p.dst, len(b))
	default:
		p.dst = appendMsgpackBytesHeader(p.dst, len(b))
	}
	p.dst = append(p.dst, b...)
}

// bytes8 appends an oid or a tid.
func (p *appender) bytes8(v uint64) {
	switch {
	case p.python2:
		p.dst = append(p.dst, pickle.ShortBinString, 8)
	case p.pickle:
		p.dst = append(p.dst, pickle.ShortBinBytes, 8)
	default:
		p.dst = append(p.dst, mpBin8, 8)
	}
	p.dst = binary.BigEndian.AppendUint64(p.dst, v)
}

// oids appends a list of oids.
func (p *appender) oids(oids []storage.OID) {
	if !p.pickle {
		p.dst = appendMsgpackArrayHeader(p.dst, len(oids))
		for _, oid := range oids {
			p.bytes8(uint64(oid))
		}
		return
	}
	p.dst = append(p.dst, pickle.EmptyList)
	if len(oids) == 1 {
		p.bytes8(uint64(oids[0]))
		p.dst = append(p.dst, pickle.Append)
		return
	}
	for len(oids) > 0 {
		n := min(len(oids), batch)
		p.dst = append(p.dst, pickle.Mark)
		for _, oid := range oids[:n] {
			p.bytes8(uint64(oid))
		}
		p.dst = append(p.dst, pickle.Appends)
		oids = oids[n:]
	}
}
