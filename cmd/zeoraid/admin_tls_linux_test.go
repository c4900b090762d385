//go:build long || interop

package main

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/access/localuser"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// newAuthority writes ca.pem, server.pem for the address of s, and alice.pem to a new directory.
func (s *site) newAuthority() (dir string) {
	t := s.t
	dir = t.TempDir()
	ca := testutil.NewCertificate(t, x509.Certificate{Subject: pkix.Name{CommonName: dir}, IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign}, nil)
	ca.Write(t, dir+"/ca.pem", dir+"/ca.key")
	ip, _, _ := net.SplitHostPort(s.ports["one admin"])
	server := x509.Certificate{IPAddresses: []net.IP{net.ParseIP(ip)}, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}}
	testutil.NewCertificate(t, server, ca).Write(t, dir+"/server.pem", dir+"/server.pem")
	alice := x509.Certificate{Subject: pkix.Name{CommonName: "alice"}, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}
	testutil.NewCertificate(t, alice, ca).Write(t, dir+"/alice.pem", dir+"/alice.pem")
	return dir
}

// startPair starts host one as the leader, and host two as its standby.
func (s *site) startPair() (one, two *runningHost) {
	addKey(s.t, s.conf, "<host two>", "never-lead true")
	one, two = s.start("one", nil), s.start("two", nil)
	s.awaitStatus("two", "2 of 2 backends in sync; led by one")
	return one, two
}

func (h *runningHost) wantLog(pattern string) {
	h.t.Helper()
	testutil.Eventually(h.t, time.Minute, 10*time.Millisecond, pattern+" in the log", func() bool { return regexp.MustCompile(pattern).MatchString(h.log.String()) })
}

func TestAdminAPIWithTLS(t *testing.T) {
	t.Parallel()
	s := newSite(t, 241)
	dir, foreign, standby := s.newAuthority(), s.newAuthority(), s.ports["two admin"]
	writeText(t, dir+"/token", strings.Repeat("t", 32))
	keys := fmt.Sprintf("token-file %s/token\n<ssl>\ncertificate %[1]s/server.pem\nauthenticate %[1]s/ca.pem\n</ssl>", dir)
	addKey(t, s.conf, "<admin>", keys)
	addKey(t, s.conf, "<raidstorage 1>", "write-quorum 1")
	one, _ := s.startPair()
	for _, path := range []string{"/healthz", "/servingz", "/metrics"} {
		testutil.Eventually(t, time.Minute, 10*time.Millisecond, path+" in plain HTTP", func() bool {
			a, err := (&http.Client{Transport: &http.Transport{DisableKeepAlives: true}}).Get("http://" + standby + path)
			return err == nil && a.Body.Close() == nil && a.StatusCode == http.StatusOK
		})
	}
	writeText(t, dir+"/conf", "<admin>\naddress "+standby+"\n"+keys+"\n</admin>\n")
	writeText(t, foreign+"/conf", strings.Replace(readText(t, dir+"/conf"), dir+"/server.pem", foreign+"/server.pem", 1))
	expand := strings.NewReplacer("HTTPS", "-token-file "+dir+"/token -admin https://"+standby, "PLAIN", "-token-file "+dir+"/token -admin "+standby, "OWN", dir, "FOREIGN", foreign)
	for flags, want := range map[string]string{
		"-config OWN/conf":     "no changes",
		"-config FOREIGN/conf": "it is not the one in",
		"PLAIN":                "requires HTTPS",
		"HTTPS":                "unknown authority",

		"HTTPS -ssl-authenticate FOREIGN/ca.pem":                                "unknown authority",
		"HTTPS -ssl-authenticate OWN/missing.pem":                               "missing.pem",
		"HTTPS -ssl-authenticate OWN/ca.pem":                                    "requires a client certificate",
		"HTTPS -ssl-authenticate OWN/ca.pem -ssl-certificate FOREIGN/alice.pem": "zeoraid reload: admin API at",
		"PLAIN -ssl-authenticate OWN/ca.pem -ssl-certificate OWN/alice.pem":     "no changes",
	} {
		status, out, errs := runCommand(t, strings.Fields("reload "+expand.Replace(flags))...)
		if !strings.Contains(out+errs, want) || (status == exitClean) != (want == "no changes") {
			t.Errorf("%s: exit status %d, want %q:\n%s%s", flags, status, want, out, errs)
		}
	}
	one.wantLog(`audit action=reload from=127\S+ certificate=alice via=two .*outcome=succeeded`)

	// The commands in hints work as they are.
	for _, flags := range []string{"-config OWN/conf", "HTTPS -ssl-authenticate OWN/ca.pem -ssl-certificate OWN/alice.pem"} {
		runExpecting(t, exitClean, "", strings.Fields("disable of-two "+expand.Replace(flags))...)
		_, out, _ := runCommand(t, strings.Fields("details "+expand.Replace(flags))...)
		runExpecting(t, exitClean, "in sync", strings.Fields(regexp.MustCompile(`recover of-two.*`).FindString(out))...)
	}
}

// During the introduction of <ssl>, some hosts have it and others do not.
func TestStandbyDoesNotBypassTheLeadersClientCertificates(t *testing.T) {
	t.Parallel()
	s := newSite(t, 243)
	addKey(t, s.conf, "<host two>", "never-lead true")
	s.start("two", nil)
	addKey(t, s.conf, "<admin>", fmt.Sprintf("<ssl>\ncertificate %s/server.pem\nauthenticate %[1]s/ca.pem\n</ssl>", s.newAuthority()))
	one := s.start("one", nil)
	s.awaitStatus("two", "2 of 2 backends in sync; led by one")
	status, _, errs := runCommand(t, "pack", "-yes", "-admin", s.ports["two admin"])
	if status == exitClean || !strings.Contains(errs, "the leader's admin API requires a client certificate") {
		t.Errorf("exit status %d: %s", status, errs)
	}
	one.wantLog("audit action=pack .*via=two .*outcome=refused")
}

func TestLocalUserIsAuditedThroughAStandby(t *testing.T) {
	t.Parallel()
	s := newSite(t, 242)
	dir, sockets := t.TempDir(), testutil.ShortDir(t)
	s.ports["one admin"], s.ports["two admin"] = filepath.Join(sockets, "one"), filepath.Join(sockets, "two")
	writeText(t, dir+"/secret", strings.Repeat("s", 32))
	addKey(t, s.conf, "<cluster>", "secret-file "+dir+"/secret")
	one, two := s.startPair()
	runExpecting(t, exitClean, "", "pack", "-days", "3", "-yes", "-admin", s.ports["two admin"])
	user, _ := localuser.Current()
	one.wantLog("audit action=pack from=socket user=" + user + " via=two mirror=1 days=3 .*outcome=succeeded")
	two.wantLog("audit action=pack from=socket user=" + user + " mirror=1 days=3 outcome=forwarded leader=one")
}
