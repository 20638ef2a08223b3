package auth

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/jcmturner/gokrb5/v8/client"
	"github.com/jcmturner/gokrb5/v8/config"
	"github.com/jcmturner/gokrb5/v8/keytab"
	"github.com/twmb/franz-go/pkg/sasl/kerberos"

	"kagami/internal/security/keystore"
)

// krb5File is the default Kerberos configuration. KRB5_CONFIG overrides it.
const krb5File = "/etc/krb5.conf"

// kerberosCredentials identifies a GSSAPI client. The keytab and krb5.conf are read for every SASL
// session, so they can be replaced without a restart.
type kerberosCredentials struct {
	keytab, principal, service string
}

// KerberosError means that the keytab or the Kerberos configuration cannot be loaded.
type KerberosError struct {
	What string // says whether the keytab or the Kerberos configuration failed to load
	File string
	Err  error
}

// Error returns the file name and the cause. It never includes key material.
func (e *KerberosError) Error() string { return fmt.Sprintf("%s %s: %v", e.What, e.File, e.Err) }

// Unwrap returns the file system or parser error.
func (e *KerberosError) Unwrap() error { return e.Err }

// parseKerberos reads the keytab and principal from the options of Java's Krb5LoginModule. Ticket
// caches and passwords are not supported, because they are meant for interactive users.
func (c *Config) parseKerberos(service string, options map[string]string) []error {
	var errs []error
	switch other := options["serviceName"]; {
	case service == "" && other == "":
		errs = append(errs, invalidConfigError(keyKerberosService,
			"is required with GSSAPI: set it to the first component of the brokers' principal"))
	case service != "" && other != "" && service != other:
		errs = append(errs, invalidConfigError(keyKerberosService, "differs from serviceName in %s", keyJAAS))
	case service == "":
		service = other
	}
	if options["keyTab"] == "" || options["principal"] == "" {
		errs = append(errs, invalidConfigError(keyJAAS, "keyTab and principal are required with GSSAPI"))
	}
	if options["useKeyTab"] != "true" || options["useTicketCache"] == "true" {
		errs = append(errs,
			invalidConfigError(keyJAAS, "GSSAPI requires useKeyTab=true and does not support useTicketCache=true"))
	}
	c.User = options["principal"]
	c.kerberos = &kerberosCredentials{keytab: options["keyTab"], principal: options["principal"], service: service}
	return errs
}

// newSessionAuth creates a Kerberos client for a single SASL session.
func (k *kerberosCredentials) newSessionAuth(context.Context) (kerberos.Auth, error) {
	file := cmp.Or(os.Getenv("KRB5_CONFIG"), krb5File)
	realms, err := config.Load(file)
	if err != nil {
		return kerberos.Auth{}, &KerberosError{What: "realms", File: file, Err: err}
	}
	keys, err := loadKeytab(k.keytab)
	if err != nil {
		return kerberos.Auth{}, &KerberosError{What: keyJAAS + ": keyTab", File: k.keytab, Err: err}
	}
	name := k.principal
	realm := realms.LibDefaults.DefaultRealm
	if i := strings.LastIndexByte(name, '@'); i >= 0 {
		name, realm = name[:i], name[i+1:]
	}
	return kerberos.Auth{Client: client.NewWithKeytab(name, realm, keys, realms), Service: k.service}, nil
}

var errKeytab = errors.New("not a valid keytab")

// loadKeytab reads a keytab file. It hides the parser's error, which would include the file's
// contents and therefore the keys.
func loadKeytab(path string) (kt *keytab.Keytab, err error) {
	b, err := keystore.ReadFile(path)
	if err != nil {
		return nil, err
	}
	defer func() {
		if recover() != nil { // The parser panics on corrupt length fields.
			kt = nil
			err = errKeytab
		}
	}()
	kt = new(keytab.Keytab)
	if kt.Unmarshal(b) != nil {
		return nil, errKeytab
	}
	return kt, nil
}
