package s3

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/minio/minio-go/v7/pkg/credentials"

	"github.com/zeoraid/raidstorage/internal/access/secretfile"
	"github.com/zeoraid/raidstorage/internal/disk/fileproc"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
)

// newCredentials selects one source of credentials. There is no chain of fallbacks, which would
// hide a mistake behind anonymous requests or a metadata lookup.
func newCredentials(cfg Config, timeout time.Duration, files fileproc.Holder) (*credentials.Credentials, error) {
	static, file := cfg.AccessKeyID != "", cfg.CredentialsFile != "" || cfg.Profile != ""
	switch {
	case static != (cfg.SecretAccessKey != ""):
		return nil, errors.New("an S3 access key id and its secret access key must be set together")
	case static && file || cfg.InstanceCredentials && (static || file):
		return nil, errors.New("more than one source of S3 credentials: choose an access key, a credentials file or instance credentials")
	case static:
		return credentials.NewStaticV4(cfg.AccessKeyID, cfg.SecretAccessKey, ""), nil
	case cfg.InstanceCredentials:
		return credentials.New(newInstanceRole(timeout)), nil
	}
	// A variable that was filled from a file often ends with a line break.
	getenv := func(name string) string { return strings.TrimSpace(os.Getenv(name)) }
	id, secret := getenv("AWS_ACCESS_KEY_ID"), getenv("AWS_SECRET_ACCESS_KEY")
	if !file && id != "" && secret != "" {
		return credentials.NewStaticV4(id, secret, getenv("AWS_SESSION_TOKEN")), nil
	}
	return credentials.New(credentialsFile{
		path:    cmp.Or(cfg.CredentialsFile, os.Getenv("AWS_SHARED_CREDENTIALS_FILE")),
		profile: cmp.Or(cfg.Profile, os.Getenv("AWS_PROFILE"), "default"),
		files:   files,
	}), nil
}

// instanceRole provides the temporary credentials of an instance, a task or a pod.
type instanceRole struct{ *credentials.IAM }

func newInstanceRole(timeout time.Duration) instanceRole {
	// A metadata service is asked directly: a proxy would answer with its own machine's role. A web
	// identity takes precedence over it, and goes to a public service.
	transport := &http.Transport{DisableKeepAlives: true}
	if os.Getenv("AWS_WEB_IDENTITY_TOKEN_FILE") != "" {
		transport.Proxy = http.ProxyFromEnvironment
	}
	return instanceRole{&credentials.IAM{Client: &http.Client{Timeout: timeout, Transport: transport}}}
}

func (r instanceRole) RetrieveWithCredContext(cc *credentials.CredContext) (credentials.Value, error) {
	v, err := r.IAM.RetrieveWithCredContext(cc)
	if err != nil {
		// Not wrapped: a missing token file must not look like a missing object.
		return v, fmt.Errorf("obtain S3 instance credentials: %.500s", plaintext.Line(err.Error()))
	}
	return v, nil
}

// credentialsFile provides the keys of one profile. The client library's own reader may run a
// program or contact a login service, and quotes malformed lines in its errors.
type credentialsFile struct {
	path    string // empty for ~/.aws/credentials
	profile string
	files   fileproc.Holder
}

func (credentialsFile) IsExpired() bool { return true }

func (c credentialsFile) RetrieveWithCredContext(*credentials.CredContext) (credentials.Value, error) {
	return c.Retrieve()
}

func (c credentialsFile) Retrieve() (credentials.Value, error) {
	path := c.path
	if home, err := os.UserHomeDir(); path == "" && err == nil {
		path = filepath.Join(home, ".aws", "credentials")
	}
	keys, err := readProfile(fileproc.Of(c.files), path, c.profile)
	if c.path == "" && (errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission)) {
		return credentials.Value{}, errors.New("no S3 credentials (set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or credentials-file)")
	} else if err != nil {
		// Not wrapped: a missing file must not look like a missing object.
		return credentials.Value{}, fmt.Errorf("read S3 credentials: %v", err)
	}
	v := credentials.Value{
		AccessKeyID: keys["aws_access_key_id"], SecretAccessKey: keys["aws_secret_access_key"],
		SessionToken: keys["aws_session_token"], SignerType: credentials.SignatureV4,
	}
	if v.AccessKeyID == "" || v.SecretAccessKey == "" {
		return credentials.Value{}, fmt.Errorf("read S3 credentials: %s needs a section [%s] with aws_access_key_id and aws_secret_access_key", path, c.profile)
	}
	if err := checkKeyID(v.AccessKeyID); err != nil {
		return credentials.Value{}, fmt.Errorf("read S3 credentials: %s: %w", path, err)
	}
	return v, nil
}

// checkKeyID rejects an access key id that was saved with quotes or a comment.
func checkKeyID(id string) error {
	if strings.ContainsAny(id, "\"'“”‘’") || strings.Contains(id, " #") || strings.Contains(id, " ;") {
		return errors.New("the access key id contains quotes or a comment; write both keys without them")
	}
	return nil
}

// CheckCredentials checks the access key or credentials file that the configuration names, without
// a request. It ignores other sources, because the server may have another environment.
func (s *store) CheckCredentials() error {
	if !s.namesCredentials {
		return nil
	}
	v, err := s.credentials.GetWithContext(nil)
	return cmp.Or(err, checkKeyID(v.AccessKeyID))
}

// readProfile returns the keys in one section of an INI file.
func readProfile(files *fileproc.Process, path, profile string) (map[string]string, error) {
	const maxSize = 16 << 20
	data, err := files.ReadFile(path, maxSize)
	if err != nil {
		return nil, err
	}
	text := secretfile.Trim(secretfile.Decode(data))
	keys, inProfile := map[string]string{}, false
	for line := range strings.Lines(text) {
		if section, ok := strings.CutPrefix(line, "["); ok {
			section, _, _ = strings.Cut(section, "]")
			inProfile = strings.TrimSpace(section) == profile
		} else if key, value, ok := strings.Cut(line, "="); ok && inProfile {
			keys[strings.ToLower(strings.TrimSpace(key))] = strings.TrimSpace(value)
		}
	}
	return keys, nil
}
