package compat

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
)

// zeoMessage is a recorded message of the ZEO protocol.
type zeoMessage struct {
	fromClient bool
	kind       string // "call", "one-way", "reply" or "error"
	method     string // for a reply or an error, that of its call
	value      zeowire.Value
}

// zeoMessages parses the complete messages of all connections so far, in order for each side of a
// connection. A connection may begin with one line from each side; handshakes lists those.
func (w *wiretap) zeoMessages(t *testing.T) (handshakes []string, messages []zeoMessage) {
	t.Helper()
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, c := range w.conns {
		client, server := bytes.NewBuffer(c.leader.Bytes()), bytes.NewBuffer(c.host.Bytes())
		if client.Len() > 0 && client.Bytes()[0] != 0 { // a frame begins with its length
			if !bytes.Contains(server.Bytes(), []byte("\n")) {
				continue
			}
			request, answer := nextLine(client), nextLine(server)
			if request == "status" {
				answer += ", followed by " + string(server.Next(server.Len()))
			}
			handshakes = append(handshakes, request+" -> "+answer)
		}
		methods := make(map[string]string) // by message id
		messages = slices.Concat(messages, parseZEO(t, client, true, methods), parseZEO(t, server, false, methods))
	}
	return handshakes, messages
}

func parseZEO(t *testing.T, sent *bytes.Buffer, fromClient bool, methods map[string]string) (messages []zeoMessage) {
	t.Helper()
	frames := zeowire.NewFrameReader(sent, 1<<20)
	protocol, err := frames.Next()
	if err != nil || string(protocol) == "ruok" || methods["protocol"] == "ruok" { // ZEO's status request has no messages
		methods["protocol"] = string(protocol)
		return nil
	}
	d := zeowire.Decoder{Encoding: zeowire.Encoding(protocol[0])}
	if fromClient {
		methods["protocol"] = string(protocol)
	} else if chosen := methods["protocol"]; chosen != "" {
		d.Encoding = zeowire.Encoding(chosen[0])
	}
	for body, err := frames.Next(); err == nil; body, err = frames.Next() {
		m, err := d.Message(body)
		testutil.Must(t, err)
		next := zeoMessage{fromClient, "call", m.Name, m.Args.Clone()}
		switch {
		case m.IsReply() && fromClient: // a keep-alive
			continue
		case m.IsReply():
			// A side channel uses one id for all its calls, so each id has a queue.
			next.kind = map[bool]string{false: "reply", true: "error"}[m.Flag == zeowire.Error]
			next.method, methods[m.ID.String()], _ = strings.Cut(methods[m.ID.String()], " ")
		case m.Flag == zeowire.Async:
			next.kind = "one-way"
		default:
			methods[m.ID.String()] += m.Name + " "
		}
		messages = append(messages, next)
	}
	return messages
}

// awaitZEO waits until the server has sent a message of the method whose value, as
// [symbols.lines] writes it, has a line that contains text.
func (w *wiretap) awaitZEO(t *testing.T, method, text string) {
	t.Helper()
	eventually(t, method+" with "+text, func() bool {
		_, messages := w.zeoMessages(t)
		return slices.ContainsFunc(messages, func(m zeoMessage) bool {
			return !m.fromClient && m.method == method && strings.Contains(strings.Join(symbols{}.lines(m.value), "\n"), text)
		})
	})
}

// symbols maps the values that differ from run to run, as text, to the names that replace them in a
// listing. So the listing still shows which value is sent where.
type symbols map[string]string

// tid names a transaction id, in the forms that JSON and binary values have.
func (s symbols) tid(name string, tid raidstorage.TID) raidstorage.TID {
	s[fmt.Sprint(uint64(tid))] = name
	s[fmt.Sprintf("%016x", uint64(tid))] = "<" + name + ">"
	return tid
}

// lines writes a value in one line, followed by one line for each field of the JSON objects in it.
// A peer ignores the fields that it does not know.
func (s symbols) lines(v zeowire.Value) []string {
	var fields []string
	lines := []string{s.format(v, &fields)}
	lines = append(lines, fields...)
	for _, value := range slices.Sorted(maps.Keys(s)) {
		for i := range lines {
			lines[i] = strings.ReplaceAll(lines[i], value, s[value])
		}
	}
	return lines
}

func (s symbols) format(v zeowire.Value, fields *[]string) string {
	var parts []string
	if pairs, ok := v.Pairs(); ok {
		for pair := range slices.Chunk(pairs, 2) {
			parts = append(parts, s.format(pair[0], fields)+": "+s.format(pair[1], fields))
		}
		return "{" + strings.Join(parts, ", ") + "}"
	}
	if items, ok := v.Items(); ok {
		for _, item := range items {
			parts = append(parts, s.format(item, fields))
		}
		return "(" + strings.Join(parts, ", ") + ")"
	}
	if v.Kind() != zeowire.KindBytes {
		return v.String()
	}
	data, _ := v.Bytes()
	if !json.Valid(data) {
		return fmt.Sprintf("x'%x'", data)
	}
	var object any
	d := json.NewDecoder(bytes.NewReader(data))
	d.UseNumber()
	_ = d.Decode(&object) // it is valid
	*fields = append(*fields, jsonFields("", object)...)
	return "JSON"
}
