//go:build interop && linux

package failovertests

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/hosttest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

const serverOwner = "65534:65534"

// equipment returns the lines to add after each line of the file of zeoraid init, so that the configuration
// names one thing of every kind. @ is the directory of the file.
func equipment() map[string]string {
	return map[string]string{
		"<zeo>":  "pid-filename @/run/pid\n<ssl>\ncertificate @/server.pem\nkey @/server.key\nauthenticate @/ca.pem\n</ssl>",
		"</zeo>": "<eventlog>\n<logfile>\npath STDERR\n</logfile>\n<logfile>\npath @/log/events\n</logfile>\n</eventlog>",
		"<raidstorage 1>": "state-dir @/1-state\ntemp-dir @/spool\non-event @/notify\n" +
			"<backup main>\nurl @/mnt/1\nkey-file @/backup.key\ntemp-dir @/verify\ninterval 1s\n</backup>",
		"<raidstorage 2>": "state-dir @/2-state\n<backup main>\nurl @/mnt/2\nkey-file @/backup.key\ninterval 1s\n</backup>",
	}
}

// equip adds the equipment to a configuration, and creates it. The servers run as an ordinary user, and each
// host mounts the archives.
func (s *site) equip(config string) string {
	for line, more := range equipment() {
		config = strings.Replace(config, "\n"+line+"\n", "\n"+line+"\n"+strings.ReplaceAll(more, "@", s.home)+"\n", 1)
	}
	s.archives = s.t.TempDir()
	for _, database := range databases() {
		_, err := s.zeoraid("backup", "init", "-key-file", "backup.key", filepath.Join(s.archives, database))
		testutil.Must(s.t, err)
	}
	s.issueCertificates()
	testutil.Must(s.t, run("sh", "-ec", `cd "$0"; mkdir run log spool verify mnt; echo '#!/bin/sh' >notify; chmod +x notify; chown -R "$1" . "$2"`,
		s.home, serverOwner, s.archives))
	for _, h := range s.hosts {
		h.writeEtc("boot", "mount --bind '"+s.archives+"' mnt\n"+`set -- setpriv --reuid 65534 --regid 65534 --clear-groups "$@"`)
	}
	return config
}

// issueCertificates writes ca.pem and server.pem. Each has two invalid versions with the same key, whose names
// end with .expired and .early.
func (s *site) issueCertificates() {
	const year = 365 * 24 * time.Hour
	template := x509.Certificate{IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign}
	template.Subject.CommonName = "authority"
	authority := testutil.NewCertificate(s.t, template, nil)
	server := testutil.NewCertificate(s.t, x509.Certificate{DNSNames: []string{"site.test"}}, authority)
	for name, c := range map[string]*testutil.Certificate{"ca": authority, "server": server} {
		for suffix, start := range map[string]time.Duration{"": -year, ".expired": -3 * year, ".early": year} {
			leaf := *c.Leaf
			leaf.NotBefore, leaf.NotAfter = time.Now().Add(start), time.Now().Add(start+2*year)
			var err error
			leaf.Raw, err = x509.CreateCertificate(rand.Reader, &leaf, authority.Leaf, &c.Key.PublicKey, authority.Key)
			testutil.Must(s.t, err)
			path := filepath.Join(s.home, name)
			(&testutil.Certificate{Leaf: &leaf, Key: c.Key}).Write(s.t, path+".pem"+suffix, path+".key")
		}
	}
	own, err := tls.LoadX509KeyPair(s.home+"/server.pem", s.home+"/server.key")
	testutil.Must(s.t, err)
	trusted, err := os.ReadFile(s.home + "/ca.pem")
	testutil.Must(s.t, err)
	s.clientTLS = &tls.Config{Certificates: []tls.Certificate{own}, RootCAs: x509.NewCertPool(), ServerName: "site.test"}
	s.clientTLS.RootCAs.AppendCertsFromPEM(trusted)
}

// shell runs a script as root on the running host, in the directory of its configuration.
func (h *host) shell(script string) {
	h.site.t.Helper()
	out, err := exec.CommandContext(h.site.t.Context(), "nsenter", "--target", fmt.Sprint(h.init.Pid()), "--mount", "--net", "--pid", "--wd",
		"sh", "-ec", script).CombinedOutput()
	if err != nil {
		h.site.t.Fatalf("%s: %v: %s", script, err, out)
	}
}

// awaitBackup waits until a restore from the archives has every commit that has been acknowledged so far.
func (s *site) awaitBackup() {
	commits := s.ledger.Commits()
	restored := func(ctx context.Context, database string) (storage.Storage, error) {
		path := filepath.Join(s.t.TempDir(), "Data.fs")
		if _, err := s.zeoraid("restore", "-key-file", "backup.key", filepath.Join(s.archives, database), path); err != nil {
			return nil, err
		}
		return filestorage.Open(ctx, path, filestorage.Options{ReadOnly: true})
	}
	s.await(recoveryTimeout, "the archives have all commits", func() error {
		missing, err := hosttest.Missing(s.t.Context(), restored, commits)
		if len(missing) > 0 {
			return fmt.Errorf("they lack %v", missing[0])
		}
		return err
	})
}
