package cli

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"kagami/internal/config"
	"kagami/internal/network"
	"kagami/internal/security/keystore"
)

// adminOptions are the flags for connecting to a node's admin server. Secrets are read from files,
// because other users can see a command line.
type adminOptions struct {
	address     string // [http://|https://]host:port
	credentials string // file with user:password
	ca          string // PEM file with the CA that signed the server's certificate
	certificate string // PEM file with the client certificate
	key         string // PEM file with the client's private key; empty if the certificate file includes it
	keyPassword string // file with the key's password
}

func (o *adminOptions) registerFlags(cmd *cobra.Command, meaning string) {
	fs := cmd.Flags()
	fs.StringVar(&o.address, "admin", "localhost:9644", meaning+"; use https://host:port for TLS")
	fs.StringVar(&o.credentials, "credentials", "",
		"file containing user:password for the admin server (default without --admin: "+
			"$KAGAMI_ADMIN_USER and $KAGAMI_ADMIN_PASSWORD)")
	fs.StringVar(&o.ca, "ca", "", "PEM file with the admin server's CA (default: system CAs); implies https")
	fs.StringVar(&o.certificate, "certificate", "",
		"PEM file with the client certificate and, unless --key is set, its key; implies https")
	fs.StringVar(&o.key, "key", "", "PEM file with the client certificate's private key")
	fs.StringVar(&o.keyPassword, "key-password", "", "file containing the password of an encrypted private key")
	fromEnvironment(cmd, "admin")
	fromVariable(cmd.Flag("ca"), "KAGAMI_ADMIN_CA")
}

// connect returns the client for a command. The password in a node's environment is sent only to the address that
// belongs to that environment.
func (o *adminOptions) connect(cmd *cobra.Command) (*adminClient, error) {
	c, err := newAdminClient(*o)
	user := os.Getenv(config.Variable(config.AdminUser))
	lacksCredentials := err == nil && c.credentials == nil
	if lacksCredentials && user != "" && !cmd.Flag("admin").Changed {
		c.credentials = url.UserPassword(user, strings.TrimSpace(os.Getenv(config.Variable(config.AdminPassword))))
	}
	return c, err
}

// adminClient is an HTTP client for one node's admin server.
type adminClient struct {
	address     string
	base        string
	credentials *url.Userinfo
	http        *http.Client
	withTLS     bool
	withCA      bool
	withCert    bool
}

var errAdminOptions = errors.New("invalid admin options")

func newAdminClient(o adminOptions) (*adminClient, error) {
	c := &adminClient{address: o.address, withCA: o.ca != "", withCert: o.certificate != ""}
	scheme, host, hasScheme := strings.Cut(o.address, "://")
	switch {
	case !hasScheme:
		host = o.address
		c.withTLS = c.withCA || c.withCert
	case scheme == "https":
		c.withTLS = true
	case scheme != "http":
		return nil, fmt.Errorf("%w: --admin %s is neither host:port nor http:// nor https://",
			errAdminOptions, o.address)
	case c.withCA || c.withCert:
		return nil, fmt.Errorf("%w: --ca and --certificate require https://, not %s", errAdminOptions, o.address)
	}
	if o.certificate == "" && (o.key != "" || o.keyPassword != "") {
		return nil, fmt.Errorf("%w: --key and --key-password require --certificate", errAdminOptions)
	}
	host = strings.TrimSuffix(host, "/")
	c.base = "http://" + host
	var err error
	if c.credentials, err = readCredentials(o.credentials); err != nil {
		return nil, err
	}
	transport := http.DefaultTransport.(*http.Transport).Clone()
	transport.DisableKeepAlives = true
	transport.DialContext = network.Dial
	if c.withTLS {
		c.base = "https://" + host
		if transport.TLSClientConfig, err = o.tlsConfig(); err != nil {
			return nil, err
		}
	}
	// The admin server never redirects, and following a redirect could leak the credentials.
	c.http = &http.Client{
		Transport:     transport,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	return c, nil
}

func (o adminOptions) tlsConfig() (*tls.Config, error) {
	out := &tls.Config{MinVersion: tls.VersionTLS12}
	if o.ca != "" {
		pool, err := keystore.Store{Type: "PEM", File: o.ca}.Certificates()
		if err != nil {
			return nil, fmt.Errorf("read --ca: %w", err)
		}
		out.RootCAs = pool
	}
	if o.certificate == "" {
		return out, nil
	}
	store, err := o.keyStore()
	if err != nil {
		return nil, err
	}
	pair, err := store.KeyPair()
	if err != nil {
		return nil, fmt.Errorf("read --certificate: %w", err)
	}
	// Send the client certificate even if its CA is not among those that the server accepts. The
	// server then reports an untrusted certificate instead of a missing one.
	out.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil }
	return out, nil
}

func (o adminOptions) keyStore() (keystore.Store, error) {
	store := keystore.Store{Type: "PEM", File: o.certificate}
	if o.keyPassword != "" {
		b, err := keystore.ReadFile(o.keyPassword)
		if err != nil {
			return store, fmt.Errorf("read --key-password: %w", err)
		}
		store.KeyPassword = strings.TrimRight(string(b), "\r\n")
	}
	if o.key == "" {
		return store, nil
	}
	chain, err := keystore.ReadFile(o.certificate)
	if err != nil {
		return store, fmt.Errorf("read --certificate: %w", err)
	}
	key, err := keystore.ReadFile(o.key)
	if err != nil {
		return store, fmt.Errorf("read --key: %w", err)
	}
	store.File = ""
	store.Key = string(key)
	store.Chain = string(chain)
	return store, nil
}

// readCredentials reads user:password from a file. It returns nil if no file name is given.
func readCredentials(file string) (*url.Userinfo, error) {
	if file == "" {
		return nil, nil //nolint:nilnil // no credentials are configured
	}
	b, err := os.ReadFile(file)
	if err != nil {
		return nil, fmt.Errorf("read credentials: %w", err)
	}
	user, password, ok := strings.Cut(strings.TrimSpace(string(b)), ":")
	if !ok || user == "" {
		return nil, fmt.Errorf("read credentials: %s does not contain user:password", file)
	}
	return url.UserPassword(user, password), nil
}

// get returns the body of a GET request. Its errors suggest the flag that is likely missing.
func (c *adminClient) get(ctx context.Context, path string) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, c.base+path, nil)
	if err != nil {
		return nil, fmt.Errorf("query %s: %w", c.address, err)
	}
	if c.credentials != nil {
		password, _ := c.credentials.Password()
		req.SetBasicAuth(c.credentials.Username(), password)
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return nil, fmt.Errorf("query %s (%s): %w", c.address, c.connectionHint(err), err)
	}
	body, err := io.ReadAll(resp.Body)
	if err := errors.Join(err, resp.Body.Close()); err != nil {
		return nil, fmt.Errorf("read response from %s: %w", c.address, err)
	}
	text := strings.TrimSpace(string(body))
	switch {
	case resp.StatusCode == http.StatusOK:
		return body, nil
	case resp.StatusCode == http.StatusBadRequest && !c.withTLS &&
		strings.Contains(text, "HTTP request to an HTTPS server"):
		return nil, fmt.Errorf("%s requires https: use --admin https://... "+
			"and, unless a public CA signed its certificate, --ca FILE", c.address)
	case resp.StatusCode == http.StatusUnauthorized && c.credentials != nil:
		return nil, fmt.Errorf("%s returned %s: the user or password in --credentials is wrong", c.address, resp.Status)
	case resp.StatusCode == http.StatusUnauthorized:
		return nil, fmt.Errorf("%s returned %s: %s: use --credentials FILE", c.address, resp.Status, text)
	case resp.StatusCode == http.StatusForbidden:
		return nil, fmt.Errorf("%s returned %s: %s: use --certificate FILE", c.address, resp.Status, text)
	default:
		return nil, fmt.Errorf("%s returned %s: %s", c.address, resp.Status, text)
	}
}

// connectionHint returns a troubleshooting hint for a connection error.
func (c *adminClient) connectionHint(err error) string {
	var unknown x509.UnknownAuthorityError
	var record tls.RecordHeaderError
	var host x509.HostnameError
	var invalid x509.CertificateInvalidError
	switch {
	case errors.As(err, &unknown) && !c.withCA:
		return "use --ca FILE to trust the server's CA"
	case errors.As(err, &unknown):
		return "the server's certificate is not signed by a CA in --ca"
	case errors.As(err, &host):
		return "the server's certificate does not match the host in --admin"
	case errors.As(err, &invalid):
		return "the server's certificate is not valid and must be renewed"
	case errors.As(err, &record), strings.Contains(err.Error(), "HTTP response to HTTPS client"):
		return "the server uses http, not https"
	default:
		return "is the node running, and is this its kagami.admin.listen?"
	}
}
