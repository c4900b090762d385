package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// configuration is the file of all hosts. They share a machine, so each takes its own ports from the
// environment, and has its own directory.
const configuration = `<zeo>
  address $(ZEO)
  pid-filename $CONFIG_DIR/$(HOST).pid
</zeo>
<admin>
  address $(ADMIN)
</admin>
<cluster>
  secret-file $CONFIG_DIR/zeoraid.secret
  standbys-serve true
%s</cluster>
<raidstorage 1>
  state-dir $CONFIG_DIR/$(HOST)-state
%s</raidstorage>
`

const hostSection = `  <host %s>
    address %s
    zeo %s
    admin %s
  </host>
`

const backendSection = `  <filestorage %[1]s>
    host %[1]s
    path $CONFIG_DIR/%[1]s/Data.fs
    blob-dir $CONFIG_DIR/%[1]s/blobs
    create-dir true
  </filestorage>
`

// The ports of a host, as offsets. Its etcd member uses the two after the cluster port.
const (
	zeoPort, adminPort, clusterPort = 0, 1, 2
	portsPerHost                    = 5
)

func hostNames() []string { return []string{"one", "two", "three"} }

// cluster runs the hosts as child processes.
type cluster struct {
	dir, address string
	running      map[string]*exec.Cmd
}

func (c *cluster) path(name string) string { return filepath.Join(c.dir, name) }

func (c *cluster) port(host string, offset int) string {
	return net.JoinHostPort(c.address, strconv.Itoa(18110+10*slices.Index(hostNames(), host)+offset))
}

func (c *cluster) zeo(host string) string { return c.port(host, zeoPort) }

// create builds zeoraid, writes the configuration and the secret, and starts all hosts.
func (c *cluster) create(ctx context.Context) error {
	var hosts, backends string
	for _, name := range hostNames() {
		hosts += fmt.Sprintf(hostSection, name, c.port(name, clusterPort), c.zeo(name), c.port(name, adminPort))
		backends += fmt.Sprintf(backendSection, name)
		for offset := range portsPerHost { // the client must not commit to another server
			listener, err := net.Listen("tcp", c.port(name, offset))
			if err != nil {
				return err
			}
			listener.Close()
		}
	}
	build := exec.CommandContext(ctx, "go", "build", "-o", c.path("zeoraid"), "github.com/zeoraid/raidstorage/cmd/zeoraid")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		return fmt.Errorf("build zeoraid: %w\n%s", err, out)
	}
	for name, text := range map[string]string{"zeoraid.conf": fmt.Sprintf(configuration, hosts, backends), "zeoraid.secret": rand.Text()} {
		if err := os.WriteFile(c.path(name), []byte(text), 0o600); err != nil {
			return err
		}
	}
	c.running = make(map[string]*exec.Cmd)
	for _, name := range hostNames() {
		if err := c.start(name); err != nil {
			return err
		}
	}
	return nil
}

func (c *cluster) environment(host string) []string {
	return []string{"HOST=" + host, "ZEO=" + c.zeo(host), "ADMIN=" + c.port(host, adminPort)}
}

func (c *cluster) start(host string) error {
	log, err := os.OpenFile(c.path(host+".log"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	cmd := exec.Command(c.path("zeoraid"), "serve", "-config", c.path("zeoraid.conf"))
	cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), c.environment(host)...), log, log
	if err := cmd.Start(); err != nil {
		return err
	}
	c.running[host] = cmd
	return nil
}

// kill simulates a crash of a host's server.
func (c *cluster) kill(host string) {
	c.running[host].Process.Kill()
	c.running[host].Wait()
	delete(c.running, host)
}

// stop shuts all hosts down, and kills any that takes more than a minute.
func (c *cluster) stop() {
	for _, cmd := range c.running {
		cmd.Process.Signal(syscall.SIGTERM)
		defer time.AfterFunc(time.Minute, func() { cmd.Process.Kill() }).Stop()
	}
	for _, cmd := range c.running {
		cmd.Wait()
	}
}

// status returns the output of zeoraid status on the first host that runs.
func (c *cluster) status(ctx context.Context) string {
	host := hostNames()[slices.IndexFunc(hostNames(), func(name string) bool { return c.running[name] != nil })]
	out, _ := exec.CommandContext(ctx, c.path("zeoraid"), "status", "-admin", c.port(host, adminPort)).CombinedOutput() // the text says what is wrong
	line, _, _ := strings.Cut(string(out), " | ")                                                                       // performance data follows
	return strings.TrimSpace(line)
}

func (c *cluster) printCommands() {
	fmt.Printf(`
Client addresses: %s %s %s
Status page:      http://%[4]s
Files and logs:   cd %[5]s
Show the leader:  ./zeoraid status -admin %[4]s
Switch over:      ./zeoraid switchover two -admin %[4]s
Kill a host:      kill -9 $(cat two.pid)
Restart it:       %[6]s ./zeoraid serve -config zeoraid.conf
Press Ctrl-C to stop the cluster and delete its files.
`, c.zeo("one"), c.zeo("two"), c.zeo("three"), c.port("one", adminPort), c.dir, strings.Join(c.environment("two"), " "))
}
