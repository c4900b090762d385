package compat

import (
	"bufio"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// TestTokenProofs sends the admin token in each way that released commands and standbys do. It has its own
// client, so that a change to package admin cannot affect both sides unnoticed.
func TestTokenProofs(t *testing.T) {
	t.Parallel()
	const token = "TheAdminTokenOfTheTest"
	server, err := admin.New(admin.Config{Mirrors: map[string]*raidstorage.Mirror{"main": newMirror(t)}, Token: token})
	testutil.Must(t, err)
	l := listen(t)
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(l) }) // if it fails, so do the requests
	defer serving.Wait()
	defer func() { testutil.Must(t, server.Shutdown(context.Background())) }()

	bounded := func(conn net.Conn, err error) net.Conn {
		testutil.Must(t, err)
		testutil.Must(t, conn.SetDeadline(time.Now().Add(time.Minute)))
		t.Cleanup(func() { conn.Close() })
		return conn
	}
	proof := func(token, binding string) string {
		mac := hmac.New(sha256.New, []byte(token))
		mac.Write([]byte(binding))
		return fmt.Sprintf("Zeoraid-Proof %x", mac.Sum(nil))
	}
	for way, connect := range map[string]func(token string) (conn net.Conn, authorization string){
		"in clear text": func(token string) (net.Conn, string) {
			return bounded(net.Dial("tcp", l.Addr().String())), "Bearer " + token
		},
		"from a command": func(token string) (net.Conn, string) {
			conn := tls.Client(bounded(net.Dial("tcp", l.Addr().String())), &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"zeoraid-admin"}})
			testutil.Must(t, conn.Handshake())
			state := conn.ConnectionState()
			key, err := state.ExportKeyingMaterial("EXPORTER-zeoraid-admin", nil, 32)
			testutil.Must(t, err)
			return conn, proof(token, "session "+string(key))
		},
		"from a standby": func(token string) (net.Conn, string) {
			standby, leader := net.Pipe()
			serving.Go(func() { server.ServeForwarded(leader, "two") })
			challenge := make([]byte, 16)
			_, err := io.ReadFull(bounded(standby, nil), challenge)
			testutil.Must(t, err)
			return standby, proof(token, fmt.Sprintf("challenge %x", challenge))
		},
	} {
		for sent, want := range map[string]int{token: http.StatusOK, "another": http.StatusUnauthorized} {
			conn, authorization := connect(sent)
			_, err := fmt.Fprintf(conn, "GET /mirrors/main/transactions HTTP/1.0\r\nHost: 127.0.0.1\r\nAuthorization: %s\r\n\r\n", authorization)
			testutil.Must(t, err)
			response, err := http.ReadResponse(bufio.NewReader(conn), nil)
			testutil.Must(t, err)
			testutil.Must(t, response.Body.Close())
			if response.StatusCode != want {
				t.Errorf("the token %s %s: status %d, want %d", sent, way, response.StatusCode, want)
			}
		}
	}
}
