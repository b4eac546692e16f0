package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"os"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

// login has the fields of Login in clients/model.py.
type login struct {
	Bootstrap, CA, Mechanism, User, Password, Token, Certificate string
}

func (l login) options() ([]kgo.Opt, error) {
	authority, err := os.ReadFile(l.CA)
	if err != nil {
		return nil, err
	}
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(authority)
	if l.Mechanism == "" {
		own, err := tls.LoadX509KeyPair(l.Certificate, l.Certificate)
		config.Certificates = []tls.Certificate{own}
		return []kgo.Opt{kgo.DialTLSConfig(config)}, err
	}
	token, err := os.ReadFile(l.Token)
	mechanisms := map[string]sasl.Mechanism{
		"PLAIN":         plain.Auth{User: l.User, Pass: l.Password}.AsMechanism(),
		"SCRAM-SHA-256": scram.Auth{User: l.User, Pass: l.Password}.AsSha256Mechanism(),
		"SCRAM-SHA-512": scram.Auth{User: l.User, Pass: l.Password}.AsSha512Mechanism(),
		"OAUTHBEARER":   oauth.Auth{Token: string(token)}.AsMechanism(),
	}
	return []kgo.Opt{kgo.DialTLSConfig(config), kgo.SASL(mechanisms[l.Mechanism])}, err
}

// logIn replaces the admin client. Clients that are made later use the login too.
func (a *administration) logIn(_ context.Context, args login) (any, error) {
	options, err := args.options()
	if err != nil {
		return nil, err
	}
	*a.settings.target = target{args.Bootstrap, options}
	a.close()
	*a = *newAdministration(a.settings)
	return nil, nil
}

type aclArgs struct {
	Principal string `json:"principal"`
	// Resource type, name, pattern type, principal, host, operation, permission.
	ACL [7]any `json:"acl"`
}

func (a *administration) createACL(ctx context.Context, args aclArgs) (any, error) {
	number := func(place int) int8 { return int8(args.ACL[place].(float64)) }
	name, principal, host := args.ACL[1].(string), args.ACL[3].(string), args.ACL[4].(string)
	acl := kadm.NewACLs().ResourcePatternType(kadm.ACLPattern(number(2)))
	acl.Operations(kadm.ACLOperation(number(5)))
	switch kmsg.ACLResourceType(number(0)) {
	case kmsg.ACLResourceTypeTopic:
		acl.Topics(name)
	case kmsg.ACLResourceTypeGroup:
		acl.Groups(name)
	case kmsg.ACLResourceTypeCluster:
		acl.Clusters()
	case kmsg.ACLResourceTypeTransactionalId:
		acl.TransactionalIDs(name)
	}
	if kmsg.ACLPermissionType(number(6)) == kmsg.ACLPermissionTypeAllow {
		acl.Allow(principal).AllowHosts(host)
	} else {
		acl.Deny(principal).DenyHosts(host)
	}
	results, err := a.admin.CreateACLs(ctx, acl)
	for _, result := range results {
		err = errors.Join(err, result.Err)
	}
	return nil, err
}

// filter matches all entries of one principal.
func (args aclArgs) filter() *kadm.ACLBuilder {
	return kadm.NewACLs().AnyResource().ResourcePatternType(kadm.ACLPatternAny).Operations().
		Allow(args.Principal).AllowHosts().Deny(args.Principal).DenyHosts()
}

func (a *administration) describeACLs(ctx context.Context, args aclArgs) (any, error) {
	results, err := a.admin.DescribeACLs(ctx, args.filter())
	rows := [][7]any{}
	for _, result := range results {
		err = errors.Join(err, result.Err)
		for _, e := range result.Described {
			rows = append(rows, [7]any{
				int8(e.Type), e.Name, int8(e.Pattern),
				e.Principal, e.Host, int8(e.Operation), int8(e.Permission),
			})
		}
	}
	return rows, err
}

func (a *administration) deleteACLs(ctx context.Context, args aclArgs) (any, error) {
	results, err := a.admin.DeleteACLs(ctx, args.filter())
	rows := [][7]any{}
	for _, result := range results {
		err = errors.Join(err, result.Err)
		for _, e := range result.Deleted {
			rows = append(rows, [7]any{
				int8(e.Type), e.Name, int8(e.Pattern),
				e.Principal, e.Host, int8(e.Operation), int8(e.Permission),
			})
		}
	}
	return rows, err
}
