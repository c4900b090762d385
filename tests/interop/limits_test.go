//go:build interop

package interop_test

import (
	"crypto/tls"
	"fmt"
	"io"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/access/hostkey"
	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// TestLimitedClient follows "Limit a client" of docs/setups/certificates.md in a cluster.
// It also checks the audit trail of a client without a limit.
func TestLimitedClient(t *testing.T) {
	t.Parallel()
	r := newEmbeddedRig(t, "one", "two", "witness")
	one, two, current := r.hosts[0], r.hosts[1], r.program
	r.zeoKeys = "client-certificates true"
	r.start(r.hosts...)
	r.settle()
	r.switchOver(one)

	dir, app := t.TempDir(), two.issue().section
	step := manual.Find(t, "setups/certificates.md", "Limit a client > zeoraid certificate")
	issue := strings.NewReplacer("zeoraid certificate", `"$0" certificate`, "/etc/zeoraid", two.dir).Replace(step.Text)
	if _, text, status := output(t, dir, "sh", "-c", strings.Replace(issue, "catalog", "katalog", 1), current); status != 2 || !strings.Contains(text, `no storage "katalog"; it has 1, catalog`) {
		t.Errorf("a misspelled storage: status %d: %s", status, text)
	}
	printed := must(t, dir, "sh", "-c", issue, current)
	step.Check(printed)
	_, report, _ := strings.Cut(printed, "\n\n")
	own := filepath.Join(dir, "report.pem")
	certificate, err := tls.LoadX509KeyPair(own, own)
	r.check(err)
	audited := func(m *machine, attributes string) {
		t.Helper()
		r.await("the audit trail of host "+m.name, func() error {
			if !regexp.MustCompile(`audit.* ` + attributes).MatchString(m.output()) {
				return fmt.Errorf("no line has %s", attributes)
			}
			return nil
		})
	}
	const from = ` from=127\.[\d.]+:\d+ `

	two.refuses(embeddedCluster, "a limited client", certificate)
	pythonOutput(r.ctx, t, "limited_client.py", "write", two.ip+embeddedZEO, app, "read", two.ip+embeddedZEO, report)
	audited(two, `action=undo`+from+`certificate=app storage=catalog outcome=succeeded`)
	audited(two, `action=pack`+from+`certificate=app storage=catalog outcome=succeeded`)
	audited(two, `action=pack`+from+`certificate=report storage=catalog outcome=refused`)

	relaying, caching := r.subnet+"100"+embeddedZEO, r.subnet+"101"+embeddedZEO
	for listen, size := range map[string]string{relaying: "0", caching: "4MB"} {
		p := start(t, exec.CommandContext(r.ctx, current, "proxy", "-cache-size", size, "-ssl-certificate", own, "-ssl-authenticate", filepath.Join(dir, "report-ca.pem"), listen, one.ip+embeddedZEO))
		go io.Copy(io.Discard, p.stdout)
		testutil.Must(t, p.AwaitListener(r.ctx, listen))
	}
	pythonOutput(r.ctx, t, "limited_client.py", "write", two.ip+embeddedZEO, app, "read", caching, "", "read", relaying, report, "read", one.ip+embeddedZEO, report)
	audited(one, `action=undo`+from+`certificate=app via=two storage=catalog outcome=succeeded`)
	audited(one, `action=pack`+from+`certificate=app via=two storage=catalog outcome=succeeded`)
	audited(one, `action=pack`+from+`certificate=report via=127\S+ storage=catalog outcome=refused`)

	config, err := r.secrets.TLS(hostkey.Host)
	r.check(err)
	config.Certificates[0] = certificate
	c, err := zeoclient.Open(r.ctx, zeoclient.Options{Addresses: []string{two.ip + embeddedZEO}, Storage: "catalog", ReadOnly: true, TLS: config})
	r.check(err)
	defer c.Close()
	r.await("the certificate of the standby's client", func() error {
		if _, text := one.run("clients"); !regexp.MustCompile(`(?s)VIA +CERTIFICATE\n.* two +report\n`).MatchString(text) {
			return fmt.Errorf("zeoraid clients prints: %s", text)
		}
		return nil
	})
}
