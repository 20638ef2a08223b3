package bus

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"go.uber.org/zap"

	"kagami/cluster"
)

// External describes an existing NATS cluster with JetStream that replaces the embedded servers.
// Each Kagami cluster needs a separate NATS account.
type External struct {
	// URLs lists the servers as nats:// or tls:// URLs without credentials.
	URLs []string
	// Set at most one of User with Password, Token and CredentialsFile.
	User, Password, Token, CredentialsFile string
	// TLSCA is a PEM file with the servers' CA; the default is the system pool. TLSCert and TLSKey
	// are an optional client certificate. All three are reloaded when they change.
	TLSCA, TLSCert, TLSKey string
}

// Validate checks the settings and returns all problems as one joined error. Each wraps
// cluster.ErrBadOption. Validate does not read the files that the settings name.
func (e External) Validate() error {
	var errs []error
	bad := func(format string, v ...any) {
		errs = append(errs, fmt.Errorf("%w: "+format, append([]any{cluster.ErrBadOption}, v...)...))
	}
	if len(e.URLs) == 0 {
		bad("no NATS server")
	}
	for i, text := range e.URLs {
		u, err := url.Parse(text)
		isNATSURL := err == nil && u.Host != "" && (u.Scheme == "nats" || u.Scheme == "tls")
		switch {
		case !isNATSURL:
			// Omit the URL, which may contain a secret.
			bad("NATS server %d isn't nats://host:port or tls://host:port", i+1)
		case u.User != nil:
			bad("the URL of NATS server %s has a user: configure credentials separately", u.Host)
		}
	}
	methods := 0
	for _, set := range []bool{e.User != "" || e.Password != "", e.Token != "", e.CredentialsFile != ""} {
		if set {
			methods++
		}
	}
	if methods > 1 {
		bad("more than one of user, token and credentials file for NATS is set")
	}
	if (e.User == "") != (e.Password == "") {
		bad("user and password for NATS must be set together")
	}
	if (e.TLSCert == "") != (e.TLSKey == "") {
		bad("certificate and key for NATS must be set together")
	}
	return errors.Join(errs...)
}

func (e External) connectOptions(log *zap.Logger) ([]nats.Option, error) {
	var out []nats.Option
	switch {
	case e.User != "":
		out = append(out, nats.UserInfo(e.User, e.Password))
	case e.Token != "":
		out = append(out, nats.Token(e.Token))
	case e.CredentialsFile != "":
		out = append(out, nats.UserCredentials(e.CredentialsFile))
	}
	if e.TLSCA == "" && e.TLSCert == "" {
		return out, nil
	}
	config := &tls.Config{MinVersion: tls.VersionTLS12}
	out = append(out, nats.Secure(config))
	if e.TLSCA != "" {
		ca, err := loadCA(e.TLSCA, log)
		if err != nil {
			return nil, fmt.Errorf("read CA of NATS %s: %w", e.TLSCA, err)
		}
		out = append(out, nats.ClientTLSConfig(nil, func() (*x509.CertPool, error) { return ca.get(), nil }))
	}
	if e.TLSCert != "" {
		own, err := loadKeyPair(e.TLSCert, e.TLSKey, log)
		if err != nil {
			return nil, fmt.Errorf("load certificate %s for NATS: %w", e.TLSCert, err)
		}
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return own.get(), nil
		}
	}
	return out, nil
}

// externalWait is the timeout of one attempt to connect to an external NATS server.
const externalWait = 5 * time.Second

// openExternal returns a Server that stands for an external NATS cluster. It first verifies that
// the cluster supports large messages, headers and JetStream.
func openExternal(ctx context.Context, o ServerOptions) (*Server, error) {
	e := o.Cluster.External
	if err := e.Validate(); err != nil {
		return nil, fmt.Errorf("check options of NATS: %w", err)
	}
	options, err := e.connectOptions(o.Logger)
	if err != nil {
		return nil, err
	}
	s := &Server{opts: o, external: append(options, nats.Timeout(externalWait))}
	conn, err := s.Connect("check", o.Logger.Named("nats"))
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	if need, have := int64(o.MessageBytesMax+natsHeadroom), conn.MaxPayload(); have < need {
		return nil, fmt.Errorf("%w: NATS server %s limits messages to %d bytes, but %d are needed: "+
			"set max_payload on all its servers",
			cluster.ErrBadOption, conn.ConnectedUrlRedacted(), have, need)
	}
	if !conn.HeadersSupported() {
		return nil, fmt.Errorf("%w: NATS server %s does not support message headers",
			cluster.ErrBadOption, conn.ConnectedUrlRedacted())
	}
	probing, cancel := context.WithTimeout(ctx, externalWait)
	defer cancel()
	response, err := conn.RequestMsgWithContext(probing, &nats.Msg{Subject: "$JS.API.INFO"})
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	if errors.Is(err, nats.ErrNoResponders) ||
		(err == nil && strings.Contains(string(response.Data), `"err_code":10039`)) {
		return nil, fmt.Errorf("%w: JetStream isn't enabled for this account on NATS server %s",
			cluster.ErrBadOption, conn.ConnectedUrlRedacted())
	}
	o.Logger.Info("using an external NATS cluster for the journal and bus",
		zap.String("server", conn.ConnectedUrlRedacted()), zap.String("cluster", conn.ConnectedClusterName()))
	return s, nil
}

// dialExternal connects to any server of an external cluster. If no server accepts the connection,
// it collects every server's error, because the NATS client reports only the last error.
func (e External) dialExternal(options []nats.Option) (*nats.Conn, error) {
	urls := strings.Join(e.URLs, ",")
	conn, err := nats.Connect(urls, options...)
	if err == nil {
		return conn, nil
	}
	refusal := e.collectConnectErrors(options)
	if refusal == nil {
		// A server accepted one of the diagnostic connections, so try to connect again.
		if conn, err = nats.Connect(urls, options...); err == nil {
			return conn, nil
		}
		refusal = err
	}
	return nil, fmt.Errorf("connect to NATS: %w", refusal)
}

// collectConnectErrors tries to connect to every server and returns their errors in URL order. It
// returns nil if any server accepts the connection.
func (e External) collectConnectErrors(options []nats.Option) error {
	errs := make([]error, len(e.URLs))
	var probing sync.WaitGroup
	for i, url := range e.URLs {
		probing.Go(func() { errs[i] = diagnoseServer(url, options) })
	}
	probing.Wait()
	var out error
	for i, err := range errs {
		switch {
		case err == nil:
			return nil
		case out == nil:
			out = fmt.Errorf("%s: %w", e.URLs[i], err)
		default:
			out = fmt.Errorf("%w; %s: %w", out, e.URLs[i], err)
		}
	}
	return out
}

func diagnoseServer(url string, options []nats.Option) error {
	var dial recordingDialer
	options = append(append([]nats.Option{}, options...), nats.NoReconnect(), nats.SetCustomDialer(&dial))
	conn, err := nats.Connect(url, options...)
	if err == nil {
		conn.Close()
		return nil
	}
	if errors.Is(err, nats.ErrNoServers) {
		// Report the underlying dial error, because ErrNoServers does not say what went wrong.
		err = cmp.Or(dial.err, err)
	}
	if hint := connectHint(err); hint != "" {
		return fmt.Errorf("%w (%s)", err, hint)
	}
	return err
}

// connectHint suggests how an operator can fix a connection error, or returns "".
func connectHint(err error) string {
	var unknown x509.UnknownAuthorityError
	var name x509.HostnameError
	switch text := err.Error(); {
	case isAuthError(err):
		return "check nats.user and nats.password, nats.token, nats.credentials.file, or the client certificate"
	case errors.As(err, &unknown):
		return "check nats.tls.ca.file"
	case errors.As(err, &name):
		return "use a name in nats.url that the server's certificate has"
	case errors.Is(err, nats.ErrSecureConnRequired), errors.Is(err, nats.ErrSecureConnWanted):
		return "TLS is used on one side only"
	case errors.Is(err, nats.ErrTLS),
		strings.Contains(text, "certificate required"),
		strings.Contains(text, "bad certificate"),
		strings.Contains(text, "unknown certificate authority"):
		return "the server requires a client certificate signed by its CA: " +
			"check nats.tls.certificate.file and nats.tls.key.file"
	default:
		return ""
	}
}

// recordingDialer keeps the error of its last dial.
type recordingDialer struct{ err error }

func (d *recordingDialer) Dial(network, address string) (net.Conn, error) {
	conn, err := net.DialTimeout(network, address, externalWait)
	d.err = err
	return conn, err
}

// reconnectOptions returns options that make a connection retry forever. By default the NATS client
// gives up after two authentication failures. Asynchronous errors that are unrelated to
// authentication are passed to onOtherError.
func reconnectOptions(log *zap.Logger, onOtherError nats.ErrHandler) []nats.Option {
	var logged atomic.Value // the last error logged, so that rapid reconnect attempts do not repeat it
	lost := func(conn *nats.Conn, err error) {
		if logged.Swap(err.Error()) != err.Error() {
			log.Warn("connection to NATS lost; reconnecting", zap.String("connection", conn.Opts.Name), zap.Error(err),
				zap.String("hint", connectHint(err)))
		}
	}
	return []nats.Option{
		nats.IgnoreAuthErrorAbort(),
		nats.ReconnectHandler(func(*nats.Conn) { logged.Store("") }),
		nats.ReconnectErrHandler(lost),
		nats.ErrorHandler(func(conn *nats.Conn, sub *nats.Subscription, err error) {
			if sub == nil && isAuthError(err) {
				lost(conn, err)
			} else {
				onOtherError(conn, sub, err)
			}
		}),
	}
}

func isAuthError(err error) bool {
	return errors.Is(err, nats.ErrAuthorization) || errors.Is(err, nats.ErrAuthExpired) ||
		errors.Is(err, nats.ErrAuthRevoked) || errors.Is(err, nats.ErrAccountAuthExpired)
}
