package compat

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
)

// wiretap records a leader's connections to another host and turns them into a listing. It
// has its own parser, so that a change to package cluster cannot affect both sides unnoticed.
type wiretap struct {
	mu    sync.Mutex // guards the fields below, and the buffers of conns
	conns []*tappedConn
	lines []string

	fixedTIDs bool // no tid comes from the clock, so the bytes of streams are listed too
}

type tappedConn struct {
	net.Conn
	mu           *sync.Mutex
	leader, host bytes.Buffer // what each side sent
}

func (w *wiretap) dial(ctx context.Context, network, address string) (net.Conn, error) {
	nc, err := (&net.Dialer{}).DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	c := &tappedConn{Conn: nc, mu: &w.mu}
	w.conns = append(w.conns, c)
	return c, nil
}

// listen returns an address whose connections are recorded and forwarded to target until the test ends.
func (w *wiretap) listen(t *testing.T, target string) string {
	t.Helper()
	dial := func(ctx context.Context) (net.Conn, error) { return w.dial(ctx, "tcp", target) }
	return testutil.NewProxy(t, dial, func(_ context.Context, from, to net.Conn, _ bool) {
		_, _ = io.Copy(to, from) // until either side closes
	}).Address()
}

// cut closes all connections.
func (w *wiretap) cut() {
	w.mu.Lock()
	conns := slices.Clone(w.conns)
	w.mu.Unlock()
	for _, c := range conns {
		c.Close()
	}
}

// listen listens on a free loopback port.
func listen(t *testing.T) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.Must(t, err)
	return l
}

func (c *tappedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.host.Write(p[:n])
	return n, err
}

func (c *tappedConn) Write(p []byte) (int, error) {
	c.mu.Lock()
	c.leader.Write(p)
	c.mu.Unlock()
	return c.Conn.Write(p)
}

// await returns when the host has sent text on any connection, or ctx is done.
func (w *wiretap) await(ctx context.Context, text string) {
	for tick := time.Tick(10 * time.Millisecond); ctx.Err() == nil; <-tick {
		w.mu.Lock()
		sent := slices.ContainsFunc(w.conns, func(c *tappedConn) bool { return strings.Contains(c.host.String(), text) })
		w.mu.Unlock()
		if sent {
			return
		}
	}
}

// decoded adds the values that one side received to the listing.
func (w *wiretap) decoded(what string, values ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(values) == 0 {
		w.add("%s", what)
	}
	for i, v := range values {
		flatten(fmt.Sprintf("%s: value %d", what, i), reflect.ValueOf(v), func(line string) { w.add("%s", line) })
	}
}

func (w *wiretap) add(format string, args ...any) {
	w.lines = append(w.lines, fmt.Sprintf(format, args...))
}

// listing parses all connections. Fields of messages and words of offers get a line each,
// because a peer ignores those that it does not know. The leader's first line is listed
// whole, because a host refuses unknown words.
func (w *wiretap) listing(t *testing.T) []string {
	t.Helper()
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, c := range w.conns {
		leader, host := bytes.NewBuffer(c.leader.Bytes()), bytes.NewBuffer(c.host.Bytes())
		request := nextLine(leader)
		w.add("handshake: leader: %s", regexp.MustCompile(`use=\S+`).ReplaceAllString(request, "use=NAME"))
		answer := nextLine(host)
		for ; answer == "wait" || answer == "stuck"; answer = nextLine(host) {
			w.add("handshake: host: %s", answer)
		}
		switch word, rest, _ := strings.Cut(answer, " "); {
		case word == "failed":
			w.add("handshake: host: failed %sTEXT", regexp.MustCompile(`^(held|restored): `).FindString(rest))
		case word == "ok" && rest != "":
			for _, capability := range strings.Fields(rest)[1:] {
				capability = regexp.MustCompile(`^blobs=.+`).ReplaceAllString(capability, "blobs=ID")
				capability = regexp.MustCompile(`^release=\d+\.\d+\.\d+$`).ReplaceAllString(capability, "release=NUMBER")
				w.add("handshake: host: ok NAME %s", capability)
			}
			w.listZEO(t, leader, host)
		case strings.HasSuffix(request, " peers"): // the host calls the leader
			w.listCalls(t, "peers ", sender{"host", host}, sender{"leader", leader})
		default:
			w.add("handshake: host: %s", answer)
			w.listCalls(t, "", sender{"leader", leader}, sender{"host", host})
		}
	}
	return w.lines
}

func nextLine(b *bytes.Buffer) string {
	line, _ := b.ReadString('\n')
	return strings.TrimSuffix(line, "\n")
}

// sender is one side of a connection.
type sender struct {
	name string
	sent *bytes.Buffer
}

// listCalls lists the messages of a connection for calls that ZEO does not have, with prefix before each call's name.
func (w *wiretap) listCalls(t *testing.T, prefix string, caller, callee sender) {
	t.Helper()
	var calls []string
	for caller.sent.Len() > 0 {
		verb, fields, _ := nextMessage(t, caller.sent)
		if verb != "told" && verb != "stop" && verb != "more" {
			calls = append(calls, prefix+verb)
		}
		for _, field := range fields {
			if !regexp.MustCompile(`^with.Through = \d{10}`).MatchString(field) { // a tid from the clock
				w.add("%s: %s: %s: %s", calls[len(calls)-1], caller.name, verb, field)
			}
		}
	}
	var stream []byte
	for callee.sent.Len() > 0 {
		verb, fields, data := nextMessage(t, callee.sent)
		if stream = append(stream, data...); verb == "wait" {
			w.add("any call: %s: wait", callee.name)
			continue
		}
		for _, field := range fields {
			w.add("%s: %s: %s: %s", calls[0], callee.name, verb, field)
		}
		if verb == "done" {
			if w.fixedTIDs && len(stream) > 0 {
				w.add("%s: %s: streams %x", calls[0], callee.name, stream)
			}
			calls, stream = calls[1:], nil
		}
	}
}

// nextMessage reads a line of JSON and the binary data that follows it. A part of a stream has no
// fields, because a stream may be split anywhere.
func nextMessage(t *testing.T, b *bytes.Buffer) (verb string, fields []string, streamed []byte) {
	t.Helper()
	line := nextLine(b)
	var head struct {
		Say    string
		Listed []int
		Size   int
		Error  struct{ Type string }
	}
	var all any
	d := json.NewDecoder(strings.NewReader(line))
	d.UseNumber()
	if json.Unmarshal([]byte(line), &head) != nil || d.Decode(&all) != nil {
		t.Fatalf("not a message: %q", line)
	}
	fields = jsonFields("", all)
	for i, field := range fields {
		if strings.HasPrefix(field, "error.text = ") {
			fields[i] = "error.text = TEXT"
		} else if strings.HasPrefix(field, "error.with.") {
			fields[i] = head.Error.Type + ": " + field
		}
	}
	rest := b.Bytes()
	for _, n := range head.Listed {
		for range n {
			if _, err := binary.ReadUvarint(b); err != nil {
				t.Fatalf("lists of %s: %v", line, err)
			}
		}
	}
	if payload := b.Next(head.Size); head.Say == "data" {
		return head.Say, nil, payload
	}
	if data := rest[:len(rest)-b.Len()]; len(data) > 0 {
		fields = append(fields, fmt.Sprintf("followed by %x", data))
	}
	return head.Say, fields, nil
}

// jsonFields returns a line for each value in v.
func jsonFields(path string, v any) (lines []string) {
	if object, ok := v.(map[string]any); ok {
		for key, value := range object {
			lines = append(lines, jsonFields(strings.TrimPrefix(path+"."+key, "."), value)...)
		}
		return lines
	}
	if list, ok := v.([]any); ok && len(list) > 0 {
		if _, nested := list[0].(map[string]any); nested {
			return jsonFields(path+"[0]", list[0])
		}
	}
	text, _ := json.Marshal(v) // it was decoded from JSON
	return []string{path + " = " + string(text)}
}

// listZEO lists the ZEO calls and replies of a connection, with the types of their values.
func (w *wiretap) listZEO(t *testing.T, leader, host *bytes.Buffer) {
	t.Helper()
	methods := make(map[string]string) // by message id
	for _, side := range []sender{{"leader", leader}, {"host", host}} {
		frames := zeowire.NewFrameReader(side.sent, 1<<20)
		body, err := frames.Next()
		if err != nil {
			t.Fatal(err)
		}
		w.add("zeo: %s: protocol %s", side.name, body)
		d := zeowire.Decoder{Encoding: zeowire.Encoding(body[0])}
		for body, err := frames.Next(); err == nil; body, err = frames.Next() {
			m, err := d.Message(body)
			if err != nil {
				t.Fatal(err)
			}
			name := m.Name
			if m.IsReply() {
				name = "reply to " + methods[m.ID.String()]
			} else if m.Flag != zeowire.Async {
				methods[m.ID.String()] = name
			}
			if slices.Contains([]string{"info", "ping", "iterator_gc"}, strings.TrimPrefix(name, "reply to ")) {
				continue // whether these are sent depends on timing
			}
			if pairs, ok := m.Args.Pairs(); ok {
				for pair := range slices.Chunk(pairs, 2) {
					w.add("zeo: %s: %s has %v", side.name, name, pair[0])
				}
			} else {
				w.add("zeo: %s: %s %s", side.name, name, shape(m.Args))
			}
		}
	}
}

// shape describes the type of a value and of its items.
func shape(v zeowire.Value) string {
	items, ok := v.Items()
	if !ok {
		return [...]string{"none", "bool", "int", "float", "text", "bytes", "tuple", "list", "dict", "exception", "prefix"}[v.Kind()]
	}
	var shapes []string
	for _, item := range items {
		shapes = append(shapes, shape(item))
	}
	return "(" + strings.Join(shapes, ", ") + ")"
}
