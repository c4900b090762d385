package remote

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/placement"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/storage"
)

// The targets in this file decode arbitrary bytes as what another host has sent. Decoding must not panic, and whatever
// it accepts must keep its meaning when it is encoded and decoded again.

// loopConn receives what was written to it.
type loopConn struct {
	net.Conn
	bytes *bytes.Buffer
}

func (c loopConn) Read(p []byte) (int, error)     { return c.bytes.Read(p) }
func (c loopConn) Write(p []byte) (int, error)    { return c.bytes.Write(p) }
func (loopConn) SetWriteDeadline(time.Time) error { return nil }

func encodeMessage(t testing.TB, m message) []byte {
	c := loopConn{bytes: new(bytes.Buffer)}
	if err := newRPCConn(c, 0).send(m); err != nil {
		t.Fatal(err)
	}
	return c.bytes.Bytes()
}

func decodeMessage(wire []byte) (message, error) {
	return newRPCConn(loopConn{bytes: bytes.NewBuffer(wire)}, 0).receive()
}

func FuzzMessage(f *testing.F) {
	pack, err := newMessage(opPack, packArgs{Through: 5, GC: true}, []storage.OID{1, 300, 2}, nil)
	if err != nil {
		f.Fatal(err)
	}
	seeded.Add(f, 50, encodeMessage(f, pack))
	seeded.Add(f, 50, encodeMessage(f, message{Op: msgData, Size: 6, payload: []byte("record"), Credit: 9}))
	for _, known := range typedErrors() {
		failure := encodeError(reflect.New(known.typ.Elem()).Interface().(error))
		seeded.Add(f, 10, encodeMessage(f, message{Op: msgResult, Error: failure}))
	}
	for _, line := range []string{`{"size":-1}`, `{"size":1073741824}`, `{"listed":[-1]}`, `{"listed":[268435456,9223372036854775807]}`} {
		f.Add([]byte(line + "\n"))
	}
	f.Fuzz(func(t *testing.T, wire []byte) {
		m, err := decodeMessage(wire)
		if err != nil {
			return
		}
		if failure := m.Error.decode(); (failure != nil) != (m.Error != nil) {
			t.Errorf("the error %+v arrives as %v", m.Error, failure)
		} else if failure != nil {
			_ = encodeError(failure) // as a host does that passes it on
		}
		_ = decodeDamage(m.payload)
		encoded := encodeMessage(t, m)
		again, err := decodeMessage(encoded)
		isSame := bytes.Equal(encodeMessage(t, again), encoded) && reflect.DeepEqual(again.lists, m.lists)
		if err != nil || !isSame || len(m.payload) != m.Size {
			t.Errorf("%+v has become %+v, %v", m, again, err)
		}
	})
}

func FuzzHandshake(f *testing.F) {
	for _, line := range []string{
		request{term: 57, host: "one", backend: "main/a b", mustExist: true, python2: true}.String(),
		request{term: 5, host: "b", backend: "1/a", peers: true, sessionID: "ID", placement: &placement.Request{Override: true}}.String(),
		"ID Truncater Packer", "0.4 reading the log",
	} {
		seeded.Add(f, 30, []byte(line+"\n"))
	}
	f.Fuzz(func(t *testing.T, wire []byte) {
		line, err := readLine(bytes.NewReader(wire))
		if err != nil {
			return
		}
		parseOffer(line)
		parseTask(line, "host")
		if parseFailure(line) == nil {
			t.Errorf("the failure %q is no error", line)
		}
		req, err := parseRequest(line)
		if err != nil {
			return
		}
		if again, err := parseRequest(req.String()); err != nil || again.String() != req.String() || req.term == 0 {
			t.Errorf("%q is %+v, and has become %+v, %v", line, req, again, err)
		}
	})
}

// relayPieces decodes the stream of a byte copy, and encodes it again, as a leader does between two other hosts.
func relayPieces(ctx context.Context, wire []byte) ([]byte, error) {
	var out bytes.Buffer
	var writeErr error
	w := pieceWriter{to: &out}
	err := readPieces(bytes.NewReader(wire), func(p native.Piece) bool {
		writeErr = w.write(ctx, p)
		return writeErr == nil
	})
	return append(out.Bytes(), tagEnd), errors.Join(err, writeErr)
}

func FuzzPieces(f *testing.F) {
	record := func(err error) *storage.Record {
		open := func(context.Context) (io.ReadCloser, error) { return io.NopCloser(strings.NewReader("contents")), err }
		return &storage.Record{OID: 1, TID: 2, OpenBlob: open}
	}
	var stream bytes.Buffer
	w := pieceWriter{to: &stream}
	for _, p := range []native.Piece{
		{Record: record(nil)},
		{Record: record(&storage.NotFoundError{})},
		{Record: &storage.Record{OID: 3, TID: 2, Data: []byte("encoded")}},
		{Extent: native.Extent{Pos: 4, Last: 2, Transactions: 1, Sum: 7}, Data: []byte("a transaction")},
	} {
		if err := w.write(f.Context(), p); err != nil {
			f.Fatal(err)
		}
	}
	seeded.Add(f, 100, append(stream.Bytes(), tagEnd))
	f.Fuzz(func(t *testing.T, wire []byte) {
		relayed, err := relayPieces(t.Context(), wire)
		if err != nil {
			return
		}
		if again, err := relayPieces(t.Context(), relayed); err != nil || !bytes.Equal(again, relayed) {
			t.Errorf("%q has become %q, %v", relayed, again, err)
		}
		for _, end := range []int{len(relayed) / 2, len(relayed) - 1} {
			if _, err := relayPieces(t.Context(), relayed[:end]); err == nil {
				t.Errorf("%q counts as complete after %d bytes", relayed, end)
			}
		}
	})
}
