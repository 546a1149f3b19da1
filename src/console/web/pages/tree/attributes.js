// Shows the attributes and permissions of a path, and ZooKeeper's Stat and ACL.

import { h } from '../../dom.js';
import { dateTime, duration } from '../../format.js';
import { facts, table } from '../../widgets.js';
import { sizeOf } from './entries.js';

const SPECIAL_BITS = ['set-user-ID', 'set-group-ID', 'sticky'];

const exactTime = (time) => time && dateTime(time);
const hex = (id) => h('code', `0x${BigInt(id).toString(16)}`);
const group = (title, content) => h('div', { key: title }, h('h3', title), content);

export function attributes(stat) {
  const { znode, xattrs = [] } = stat.details ?? {};
  const columns = [
    { title: 'Name', class: 'break', cell: (xattr) => h('code', xattr.name) },
    { title: 'Value', class: 'break', cell: (xattr) => h('code', xattr.value) },
  ];
  return h('div.tree-attributes',
    group('Stat', fileStat(stat)),
    group('Permissions', permissions(stat)),
    znode && [group('ZooKeeper Stat', znodeStat(znode)), group('ZooKeeper ACL', acl(znode.acl))],
    xattrs.length > 0 &&
      group('Extended attributes', table({ label: 'Xattrs', columns, rows: xattrs })));
}

function fileStat({ details, ...stat }) {
  return facts({
    Type: stat.kind,
    Size: sizeOf(stat),
    Inode: stat.inode,
    Links: stat.links,
    Modified: exactTime(stat.mtime),
    Changed: exactTime(stat.ctime),
    Version: details?.version,
    'Created at zxid': details?.czxid,
    'Written at zxid': details?.mzxid,
    'Session on': details?.owner_host,
  });
}

function permissions({ mode, uid, gid, kind }) {
  const access = ['read', 'write', kind === 'directory' ? 'search' : 'execute'];
  const bits = (digit, names) => names.filter((_, index) => digit & (4 >> index)).join(', ');
  return facts({
    Mode: [h('code', mode), ' ', bits(mode[0], SPECIAL_BITS)],
    [`Owner (uid ${uid})`]: bits(mode[1], access) || 'none',
    [`Group (gid ${gid})`]: bits(mode[2], access) || 'none',
    Others: bits(mode[3], access) || 'none',
  });
}

// Uses the names and the notation of ZooKeeper's own `stat` command.
function znodeStat(znode) {
  return facts({
    cZxid: hex(znode.czxid),
    ctime: exactTime(znode.ctime),
    mZxid: hex(znode.mzxid),
    mtime: exactTime(znode.mtime),
    pZxid: hex(znode.pzxid),
    cversion: znode.cversion,
    dataVersion: znode.version,
    aclVersion: znode.aversion,
    ephemeralOwner: hex(znode.ephemeral_owner),
    dataLength: znode.data_length,
    numChildren: znode.num_children,
    Container: znode.container && 'yes',
    TTL: znode.ttl_seconds && duration(znode.ttl_seconds),
  });
}

function acl(rows) {
  const columns = [
    { title: 'Identity', class: 'break', cell: (it) => h('code', `${it.scheme}:${it.id}`) },
    { title: 'Permissions', cell: (it) => it.permissions.join(', ') || 'none' },
  ];
  return table({ label: 'ACL', columns, rows });
}
