package main

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
)

// Variables that make the container a host of a cluster.
const (
	hostsVariable     = "ZEORAID_HOSTS"
	witnessesVariable = "ZEORAID_WITNESSES"
	secretVariable    = "ZEORAID_SECRET_FILE"
	tokenVariable     = "ZEORAID_TOKEN_FILE"
)

// generatedPath is the configuration of a cluster, relative to the root.
const generatedPath = "app/var/cluster.conf"

// clusterConf takes the hosts, the directory of the included files and the backends.
const clusterConf = `# Generated from the environment at each start.
<zeo>
  address [::]:$(ZEO_PORT)
  read-only $(ZEO_READ_ONLY)
  invalidation-queue-size $(ZEO_INVALIDATION_QUEUE_SIZE)
</zeo>
<admin>
  address [::]:8180
  token-file $(ZEORAID_TOKEN_FILE)
</admin>
<cluster>
  secret-file $(ZEORAID_SECRET_FILE)
  listen 0.0.0.0
%[1]s</cluster>
<raidstorage 1>
  state-dir $(ZEORAID_STATE)
  %%include %[2]s/$(ZEORAID_INCLUDE_BACKUP)
  %%include %[2]s/$(ZEORAID_INCLUDE_PACK)
%[3]s</raidstorage>
`

// backendConf takes the name of the host and the volume. The paths are those of plone-zeo.
const backendConf = `  <filestorage %[1]s>
    host %[1]s
    path %[2]s/filestorage/Data.fs
    blob-dir %[2]s/blobstorage
    pack-keep-old $(ZEO_PACK_KEEP_OLD)
  </filestorage>
`

// configure returns the path of the configuration file. It generates one if the environment describes a
// cluster.
func configure(root string) (string, error) {
	hosts, witnesses := listVariable(hostsVariable), listVariable(witnessesVariable)
	if len(hosts)+len(witnesses) == 0 {
		// Each of the intended hosts would accept commits to a database of its own.
		if os.Getenv(secretVariable) != "" && !hasCluster(filepath.Join(root, confPath)) {
			return "", fmt.Errorf("%s is set, but %s is empty", secretVariable, hostsVariable)
		}
		return filepath.Join(root, confPath), nil
	}
	switch {
	case len(hosts) < 2 || len(hosts)+len(witnesses) < 3:
		return "", fmt.Errorf("a cluster needs three hosts in %s, or two and a third in %s", hostsVariable, witnessesVariable)
	case os.Getenv(secretVariable) == "" || os.Getenv(tokenVariable) == "":
		return "", fmt.Errorf("a cluster needs %s and %s; to create each of the two files, run: head -c 24 /dev/urandom | base64 > FILE", secretVariable, tokenVariable)
	case os.Getenv("HOST") == "":
		return "", errors.New("a cluster needs the name of this host in the variable HOST")
	}
	var sections, backends strings.Builder
	for i, host := range append(hosts, witnesses...) {
		name, address, _ := strings.Cut(host, "=")
		address = cmp.Or(address, name)
		if _, _, err := net.SplitHostPort(address); err != nil {
			address = net.JoinHostPort(strings.Trim(address, "[]"), "8200")
		}
		fmt.Fprintf(&sections, "  <host %s>\n    address %s\n    never-lead %t\n  </host>\n", name, address, i >= len(hosts))
		if i < len(hosts) {
			fmt.Fprintf(&backends, backendConf, name, filepath.Join(root, "data"))
		}
	}
	path := filepath.Join(root, generatedPath)
	text := fmt.Sprintf(clusterConf, &sections, filepath.Join(root, "app/include"), &backends)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		return "", fmt.Errorf("%w; if the root file system is read-only, mount a writable volume at /%s", err, filepath.Dir(generatedPath))
	}
	return path, nil
}

// reload applies the hosts of this process's environment to the running server. Only a reload removes a
// host, and a container's own variables cannot change while it runs.
func reload(root string) (status int, err error) {
	if len(listVariable(hostsVariable)) == 0 {
		return 0, fmt.Errorf("-reload needs %s; with a configuration file of your own, run: zeoraid reload", hostsVariable)
	}
	if _, err := configure(root); err != nil {
		return 0, err
	}
	return supervise(filepath.Join(root, programPath), []string{"zeoraid", "reload", "-token-file", os.Getenv(tokenVariable)})
}

func listVariable(name string) []string {
	return strings.Fields(strings.ReplaceAll(os.Getenv(name), ",", " "))
}

// hasCluster reports whether the configuration file at path has a <cluster> section.
func hasCluster(path string) bool {
	conf, _ := os.ReadFile(path) // the server reports an error
	for line := range strings.Lines(string(conf)) {
		if strings.HasPrefix(strings.ToLower(strings.TrimSpace(line)), "<cluster") {
			return true
		}
	}
	return false
}
