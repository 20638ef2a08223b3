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
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"go.uber.org/zap"

	"kagami/cluster"
)

// External is an existing NATS cluster with JetStream that nodes use instead of
// servers of their own. One account of it is for one Kagami cluster.
type External struct {
	// URLs of its servers, nats:// or tls://, without user and password.
	URLs []string
	// User and Password, or Token, or CredentialsFile; none if the servers ask for none.
	User, Password, Token, CredentialsFile string
	// TLSCA is a PEM file with the CA of the servers, the system's if empty. TLSCert and
	// TLSKey are this node's own certificate, both or none; it is read anew at each
	// connection.
	TLSCA, TLSCert, TLSKey string
}

// Validate reports all faults, joined; each wraps ErrBadOption. It reads no file.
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
		switch {
		case err != nil || u.Host == "" || u.Scheme != "nats" && u.Scheme != "tls":
			bad("NATS server %d isn't nats://host:port or tls://host:port", i+1) // the text may have a secret
		case u.User != nil:
			bad("the URL of NATS server %s has a user: give user and password, token or credentials file by themselves", u.Host)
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
	if e.TLSCA != "" {
		pem, err := os.ReadFile(e.TLSCA)
		if err != nil {
			return nil, fmt.Errorf("read CA of NATS: %w", err)
		}
		config.RootCAs = x509.NewCertPool()
		if !config.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("read CA of NATS %s: %w: no certificate in it", e.TLSCA, cluster.ErrBadOption)
		}
	}
	if e.TLSCert != "" {
		own := &reloadingCertificate{certFile: e.TLSCert, keyFile: e.TLSKey, log: log}
		if _, err := own.get(); err != nil {
			return nil, fmt.Errorf("load certificate %s for NATS: %w", e.TLSCert, err)
		}
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return own.get() }
	}
	return append(out, nats.Secure(config)), nil
}

// externalWait bounds one try to connect.
const externalWait = 5 * time.Second

// openExternal checks that the servers can be used. Other connections go the same way.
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
		return nil, fmt.Errorf("%w: NATS server %s takes messages of at most %d bytes, %d are needed: set max_payload on all its servers",
			cluster.ErrBadOption, conn.ConnectedUrlRedacted(), have, need)
	}
	if !conn.HeadersSupported() {
		return nil, fmt.Errorf("%w: NATS server %s has no message headers", cluster.ErrBadOption, conn.ConnectedUrlRedacted())
	}
	probing, cancel := context.WithTimeout(ctx, externalWait)
	defer cancel()
	response, err := conn.RequestMsgWithContext(probing, &nats.Msg{Subject: "$JS.API.INFO"})
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	if errors.Is(err, nats.ErrNoResponders) || err == nil && strings.Contains(string(response.Data), `"err_code":10039`) {
		return nil, fmt.Errorf("%w: JetStream isn't enabled for this account on NATS server %s", cluster.ErrBadOption, conn.ConnectedUrlRedacted())
	}
	o.Logger.Info("journal and bus are on an external NATS cluster", zap.String("server", conn.ConnectedUrlRedacted()), zap.String("cluster", conn.ConnectedClusterName()))
	return s, nil
}

// dialExternal connects to any server of an external cluster. The client library gives
// the error of one server only, whichever it tried last: what each of them says is
// asked for one by one when none lets this node in.
func (e External) dialExternal(options []nats.Option) (*nats.Conn, error) {
	urls := strings.Join(e.URLs, ",")
	conn, err := nats.Connect(urls, options...)
	if err == nil {
		return conn, nil
	}
	refusal := e.diagnose(options)
	if refusal == nil { // one has come back in between
		if conn, err = nats.Connect(urls, options...); err == nil {
			return conn, nil
		}
		refusal = err
	}
	return nil, fmt.Errorf("connect to NATS: %w", refusal)
}

// diagnose is why each server doesn't let this node in, in the order of the URLs; nil if
// one does.
func (e External) diagnose(options []nats.Option) error {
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
		err = cmp.Or(dial.err, err) // it keeps the reason to itself
	}
	if hint := connectHint(err); hint != "" {
		return fmt.Errorf("%w (%s)", err, hint)
	}
	return err
}

// connectHint says what an operator can do about a refusal, "" where the error says it all.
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
	case errors.Is(err, nats.ErrTLS), strings.Contains(text, "certificate required"), strings.Contains(text, "bad certificate"), strings.Contains(text, "unknown certificate authority"):
		return "the server asks for a client certificate of its CA: check nats.tls.certificate.file and nats.tls.key.file"
	default:
		return ""
	}
}

// recordingDialer is a dialer that remembers why it failed.
type recordingDialer struct{ err error }

func (d *recordingDialer) Dial(network, address string) (net.Conn, error) {
	conn, err := net.DialTimeout(network, address, externalWait)
	d.err = err
	return conn, err
}

// reconnectOptions are the options of a connection that shall outlive whatever its servers
// do: one whose credentials are refused twice would be given up for good otherwise, and
// the node with it. other takes errors that are about something else.
func reconnectOptions(log *zap.Logger, other nats.ErrHandler) []nats.Option {
	var logged atomic.Value // the last reason: it is tried many times a second
	lost := func(conn *nats.Conn, err error) {
		if logged.Swap(err.Error()) != err.Error() {
			log.Warn("connection to NATS is lost, tried again", zap.String("connection", conn.Opts.Name), zap.Error(err), zap.String("check", connectHint(err)))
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
				other(conn, sub, err)
			}
		}),
	}
}

func isAuthError(err error) bool {
	return errors.Is(err, nats.ErrAuthorization) || errors.Is(err, nats.ErrAuthExpired) || errors.Is(err, nats.ErrAuthRevoked) || errors.Is(err, nats.ErrAccountAuthExpired)
}
