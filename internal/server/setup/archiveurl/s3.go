package archiveurl

import (
	"errors"
	"fmt"
	"net/url"
	"strings"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/archive/s3"
)

// openS3 opens s3://BUCKET/PREFIX?KEY=VALUE&.... The parameters are the S3 keys of a <backup>
// section, except for the access key: a command line is visible to other users.
func openS3(location string, cfg s3.Config) (archive.Store, error) {
	u, err := url.Parse(location)
	// A slash in a secret key ends the authority early, so look for "@" in the whole path.
	if path, _, _ := strings.Cut(location, "?"); strings.Contains(path, "@") {
		return nil, errors.New("an S3 URL must not contain credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or credentials-file")
	}
	if err != nil || u.Host == "" || strings.Contains(u.Host, ":") || strings.Contains(location, "#") {
		return nil, errors.New("malformed archive URL: expected s3://BUCKET/PREFIX, optionally followed by ?endpoint=https://HOST:PORT")
	}
	query, err := url.ParseQuery(u.RawQuery)
	if err != nil {
		return nil, errors.New("malformed archive URL: expected KEY=VALUE parameters, separated by &")
	}
	settings := map[string]*string{
		"endpoint": &cfg.Endpoint, "region": &cfg.Region, "credentials-file": &cfg.CredentialsFile,
		"profile": &cfg.Profile,
	}
	switches := map[string]*bool{"instance-credentials": &cfg.InstanceCredentials, "virtual-host": &cfg.VirtualHost}
	for key := range switches {
		settings[key] = new(string)
	}
	for key, values := range query {
		switch setting := settings[key]; {
		case setting == nil:
			return nil, fmt.Errorf("unknown S3 URL parameter %.20q; use endpoint, region, virtual-host, credentials-file, profile or instance-credentials", key)
		case len(values) > 1 || *setting != "" && *setting != values[0]:
			return nil, fmt.Errorf("the S3 setting %s is given twice", key)
		case values[0] == "":
			return nil, fmt.Errorf("the S3 URL parameter %s is empty", key)
		default:
			*setting = values[0]
		}
	}
	for key, enabled := range switches {
		switch strings.ToLower(*settings[key]) {
		case "yes", "true", "on":
			*enabled = true
		case "", "no", "false", "off":
		default:
			return nil, fmt.Errorf("the S3 URL parameter %s must be yes or no", key)
		}
	}
	cfg.Bucket, cfg.Prefix = u.Host, u.Path
	return s3.New(cfg)
}
