//go:build long || interop

package main

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
)

func (s *site) await(what string, done func() bool) {
	s.t.Helper()
	awaitCondition(s.t, what, done)
}

// metric returns the value of a host's metric, or "" if it is absent.
func (s *site) metric(host, name string) string {
	s.t.Helper()
	response, err := (&http.Client{Transport: &http.Transport{DisableKeepAlives: true}}).Get("http://" + s.ports[host+" admin"] + "/metrics")
	if err != nil {
		s.t.Fatal(err)
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode != http.StatusOK {
		s.t.Fatalf("metrics of host %s: %s, %v", host, text, err)
	}
	for line := range strings.Lines(string(text)) {
		if series, value, _ := strings.Cut(line, " "); series == name || series == name+`{storage="1"}` {
			return strings.TrimSpace(value)
		}
	}
	return ""
}

func (s *site) awaitServing(host string) {
	s.t.Helper()
	s.await("host "+host+" to serve clients", func() bool { return s.metric(host, "zeoraid_serving") == "1" })
}

// startPair starts host one as the leader, and host two as a standby.
func (s *changingSite) startPair(file string) {
	s.t.Helper()
	s.install(file, "one", "two")
	s.start("one")
	s.start("two")
	s.awaitStatus("one", "2 of 2 backends in sync; led by one")
	s.awaitStatus("one", "standing by: two")
	s.awaitServing("two")
	s.awaitStatus("two", "led by one") // it can serve before its next poll of the leader lock
}

// A forwarded commit is counted once in zeoraid_zeo_commits_total, also after a switchover.
func TestStandbyMetrics(t *testing.T) {
	t.Parallel()
	s := newChangingSite(t, 180)
	s.startPair(s.without("three"))
	c := client(t, s.ports["two zeo"])
	tid, err := update(t.Context(), c, 1, 0)
	if err != nil {
		t.Fatal(err)
	}
	want := func(host string, metrics map[string]string) {
		t.Helper()
		for name, value := range metrics {
			if got := s.metric(host, "zeoraid_zeo_"+name); got != value {
				t.Errorf("host %s: %s is %q, want %q", host, name, got, value)
			}
		}
	}
	// Only the leader can answer for a snapshot that the standby has not seen.
	if _, err := c.LoadBefore(t.Context(), 1, tid+2); err != nil {
		t.Fatal(err)
	}
	want("two", map[string]string{"connections": "1", "loads_total": "1", "forwarded_loads_total": "1", "local_loads_total": "0",
		"read_ahead_sent_objects_total": "0", "commits_total": "0", "forwarded_commits_total": "1", "stores_total": "", "lock_time_seconds": ""})
	want("one", map[string]string{"connections": "0", "commits_total": "1", "forwarded_commits_total": "0", "stores_total": "1"})
	s.await("a local load", func() bool {
		if _, err := c.LoadBefore(t.Context(), 1, tid+1); err != nil {
			t.Fatal(err)
		}
		return s.metric("two", "zeoraid_zeo_local_loads_total") == "1"
	})
	s.wantCommand("two", exitClean, "now the leader", "switchover", "two")
	s.await("host two to lead", func() bool { return s.metric("two", "zeoraid_leading") == "1" })
	want("two", map[string]string{"commits_total": "0", "forwarded_commits_total": "1", "lock_time_seconds": "0"})
}

// The cluster port and the ZEO port trust different certificates. Current and legacy clients commit
// at a standby, and the certificate of a host is not valid for a client.
func TestStandbyForwardsWithTLS(t *testing.T) {
	t.Parallel()
	s := newChangingSite(t, 181)
	file, credentials := s.without("three"), make(map[string]*tls.Config)
	for _, section := range []string{"cluster", "zeo"} {
		key, certificate := filepath.Join(s.dir, section+".key"), filepath.Join(s.dir, section+".pem")
		writeKey(t, key, certificate)
		file = strings.Replace(file, "</"+section+">", fmt.Sprintf("<ssl>\ncertificate %s\nkey %s\nauthenticate %[1]s\n</ssl>\n</%[3]s>", certificate, key, section), 1)
		var err error
		ssl := config.TLS{Certificate: certificate, Key: key, Authenticate: certificate}
		if credentials[section], err = ssl.ClientConfig(); err != nil {
			t.Fatal(err)
		}
	}
	s.startPair(file)
	address := s.ports["two zeo"]

	foreign := credentials["zeo"].Clone()
	foreign.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		return &credentials["cluster"].Certificates[0], nil
	}
	nc, err := tls.Dial("tcp", address, foreign)
	if err == nil {
		defer nc.Close()
		_, err = nc.Read(make([]byte, 1)) // TLS 1.3 reports the refusal here
	}
	if err == nil {
		t.Error("the standby accepted a client with the certificate of a host")
	}

	c, err := zeoclient.Open(t.Context(), zeoclient.Options{Addresses: []string{address}, TLS: credentials["zeo"]})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	tid, err := update(t.Context(), c, 1, 0)
	if err != nil {
		t.Fatal(err)
	}
	for i, protocol := range []string{"Z308", "Z309", "Z3101", "Z4"} {
		t.Run(protocol, func(t *testing.T) {
			useLegacyClient(t, dialLegacy(t, address, credentials["zeo"], protocol), c, raidstorage.OID(10+i))
		})
	}

	// The client stays connected while its host leads, and when it forwards again.
	for _, leader := range []string{"two", "one"} {
		s.awaitStatus(leader, "2 of 2 backends in sync")
		s.awaitStatus(leader, "standing by: "+leader)
		s.wantCommand(leader, exitClean, "now the leader", "switchover", leader)
		if tid, err = update(t.Context(), c, 1, tid); err != nil {
			t.Fatalf("commit while host %s leads: %v", leader, err)
		}
	}
}

// useLegacyClient creates oid, sees the other client change it, and then conflicts with that change.
func useLegacyClient(t *testing.T, c *legacyClient, other *zeoclient.Storage, oid raidstorage.OID) {
	// The vote sends either a serial or an exception for the object.
	if result := c.vote(oid, 0); strings.Contains(result.String(), "Error") {
		t.Fatalf("the vote sent %v", result)
	}
	created, _ := c.call(zeowire.TPCFinish, zeowire.Int(1)).TID()
	changed, err := update(t.Context(), other, oid, created)
	if err != nil {
		t.Fatal(err)
	}
	if tid, _ := c.receive(zeowire.InvalidateTransaction)[0].TID(); tid != changed {
		t.Errorf("invalidation of %v, want %v", tid, changed)
	}
	revision, _ := c.call("loadEx", zeowire.OID(oid)).Items()
	if serial, _ := revision[1].TID(); serial != changed {
		t.Errorf("loaded serial %v, want %v", serial, changed)
	}
	if result := c.vote(oid, created).String(); !strings.Contains(result, "ConflictError") {
		t.Errorf("a conflicting vote sent %v", result)
	}
	c.call(zeowire.TPCAbort, zeowire.Int(1))
	if rev, err := other.LoadBefore(t.Context(), oid, storage.MaxTID); err != nil || rev.Serial != changed {
		t.Errorf("after the conflict: serial %v, %v; want %v", rev.Serial, err, changed)
	}
}

// legacyClient speaks the protocol of ZODB3 or ZEO 4.
type legacyClient struct {
	t        *testing.T
	nc       *tls.Conn
	frames   *zeowire.FrameReader
	versions bool // calls have a version argument
}

func dialLegacy(t *testing.T, address string, credentials *tls.Config, protocol string) *legacyClient {
	nc, err := tls.Dial("tcp", address, credentials)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { nc.Close() })
	nc.SetDeadline(time.Now().Add(time.Minute))
	c := &legacyClient{t, nc, zeowire.NewFrameReader(bufio.NewReader(nc), 1<<20), protocol == "Z308"}
	var w zeowire.Writer
	if _, err = c.frames.Next(); err == nil {
		err = w.Raw([]byte(protocol))
	}
	if err == nil {
		_, err = nc.Write(w.Bytes())
	}
	if err != nil {
		t.Fatal(err)
	}
	c.call(zeowire.Register, zeowire.Text("1"), zeowire.Bool(false))
	return c
}

func (c *legacyClient) send(m zeowire.Message) {
	c.t.Helper()
	w := zeowire.Writer{Encoding: zeowire.Pickle}
	err := w.Message(m)
	if err == nil {
		_, err = c.nc.Write(w.Bytes())
	}
	if err != nil {
		c.t.Fatal(err)
	}
}

// next returns the next reply, or the next call of method if that comes first.
func (c *legacyClient) next(method string) zeowire.Message {
	c.t.Helper()
	for decoder := (zeowire.Decoder{Encoding: zeowire.Pickle2}); ; {
		var m zeowire.Message
		body, err := c.frames.Next()
		if err == nil {
			m, err = decoder.Message(body)
		}
		if err != nil {
			c.t.Fatal(err)
		}
		if m.IsReply() || m.Name == method {
			m.Args = m.Args.Clone()
			return m
		}
	}
}

// receive returns the arguments of the server's next call of method.
func (c *legacyClient) receive(method string) []zeowire.Value {
	c.t.Helper()
	m := c.next(method)
	if m.IsReply() {
		c.t.Fatalf("received the reply %v, want a call of %s", m.Args, method)
	}
	args, _ := m.Args.Items()
	return args
}

func (c *legacyClient) call(method string, args ...zeowire.Value) zeowire.Value {
	c.t.Helper()
	c.send(zeowire.Call(zeowire.IntID(1), method, args...))
	return c.next("").Args
}

// vote stores one object, votes, and returns what the server reported for the object.
func (c *legacyClient) vote(oid raidstorage.OID, serial raidstorage.TID) zeowire.Value {
	c.t.Helper()
	id := zeowire.Int(1)
	c.call(zeowire.TPCBegin, id, zeowire.Text(""), zeowire.Text(""), zeowire.Dict(), zeowire.None(), zeowire.Text(" "))
	args := []zeowire.Value{zeowire.OID(oid), zeowire.TID(serial), zeowire.Bytes([]byte("cbuiltins\nobject\n.K\x01."))}
	if c.versions {
		args = append(args, zeowire.Text(""))
	}
	c.send(zeowire.AsyncCall(zeowire.StoreA, append(args, id)...))
	c.send(zeowire.Call(zeowire.IntID(1), zeowire.Vote, id))
	serials, _ := c.receive("serialnos")[0].Items()
	c.next("")
	pair, _ := serials[0].Items()
	return pair[1]
}
