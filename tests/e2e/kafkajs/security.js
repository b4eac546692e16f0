// Logins and ACLs for bridge.js.
// An ACL is a row: resource type, name, pattern type, principal, host, operation, permission.
const { readFileSync } = require('fs')

const ANY = 1
const FIELDS = [
  'resourceType',
  'resourceName',
  'resourcePatternType',
  'principal',
  'host',
  'operation',
  'permissionType',
]

// The argument has the fields of `Login` in clients/model.py.
const settingsOf = ({ ca, mechanism, user, password, token, certificate }) => {
  const ssl = { ca: readFileSync(ca) }
  if (!mechanism) {
    const own = readFileSync(certificate)
    return { ssl: { ...ssl, key: own, cert: own } }
  }
  const oauthBearerProvider = async () => ({ value: readFileSync(token, 'utf8') })
  const sasl = { mechanism, username: user, password, oauthBearerProvider }
  return { ssl, sasl, reauthenticationThreshold: 1000 }
}

const rowOf = (entry) => FIELDS.map((field) => entry[field])

const filterOf = (principal) => ({
  principal,
  resourceType: ANY,
  resourcePatternType: ANY,
  operation: ANY,
  permissionType: ANY,
})

const createAcl = (admin, { acl }) =>
  admin.createAcls({ acl: [Object.fromEntries(FIELDS.map((field, i) => [field, acl[i]]))] })

const describeAcls = async (admin, { principal }) => {
  const { resources } = await admin.describeAcls(filterOf(principal))
  return resources.flatMap((resource) => resource.acls.map((acl) => rowOf({ ...resource, ...acl })))
}

const deleteAcls = async (admin, { principal }) => {
  const { filterResponses } = await admin.deleteAcls({ filters: [filterOf(principal)] })
  return filterResponses[0].matchingAcls.map(rowOf)
}

module.exports = { settingsOf, createAcl, describeAcls, deleteAcls }
