// The Tree page. Changes are made on host b and watched on host a.

import fs from 'node:fs/promises';
import { assert, check, eventually, hosts, lacks, login, run, sh, shows } from './harness.mjs';

const [a, b] = hosts;
const MARKUP = '<img src=x onerror=alert(1)>';

const role = (scope, kind, name) => scope.getByRole(kind, { name, exact: true });
const press = (scope, name) => role(scope, 'button', name).click();
const follow = (scope, name) => role(scope, 'link', name).click();
const stored = (path) => fs.readFile(a.mount + path, 'utf8');

// Runs a script on host b, and waits until host a has its changes.
const change = (script, ...args) => sh(`cd $b; ${script}; sync $a`, ...args);

async function confirm(page, label) {
  await press(page.getByRole('dialog'), label);
  await page.getByRole('dialog').waitFor({ state: 'detached' });
}

await run({
  async 'a viewer browses by keyboard, pages and searches'() {
    await change(`mkdir -p config/nginx jobs services; mkdir -m 700 secrets
      keepfs role services ephemeral; echo 10.0.0.7:8080 > services/web1; touch jobs/job-{001..130}
      printf 'worker_processes 4;\\n\\nhttp {\\n  listen 8080;\\n}\\n' > config/nginx/nginx.conf
      ln -s nginx/nginx.conf config/current; printf 'PNG\\0\\1' > config/logo
      until [ -d zk ]; do sleep 0.1; done; mkdir zk/flag; echo enabled > zk/flag/.zk-data`);
    const page = await login(a, 'viewer', '/tree');
    await role(page, 'treeitem', '/').focus();
    for (const [keys, visible] of [['c ArrowRight', 'nginx'], ['n Space', 'nginx.conf']]) {
      for (const key of keys.split(' ')) await page.keyboard.press(key);
      await role(page, 'treeitem', visible).waitFor();
    }
    for (const key of ['ArrowDown', 'Enter']) await page.keyboard.press(key);
    await shows(page, 'worker_processes 4;');
    assert.equal(await role(page, 'button', 'Edit').count(), 0);
    await role(page, 'treeitem', 'services ephemeral').press('ArrowRight');
    await role(page, 'treeitem', 'web1 ephemeral').waitFor();
    await change('sed -i s/4/16/ config/nginx/nginx.conf');
    await shows(page, 'worker_processes 16;');
    await check(page, 'tree-file');

    for (const [name, text] of [
      ['logo', '50 4e 47 00 01'],
      ['current', 'It points to nginx/nginx.conf'],
      ['secrets private', 'This path is private'],
      ['jobs', '1–100 of 130'],
    ]) {
      await role(page, 'treeitem', name).click();
      await shows(page, text);
    }
    await press(page, 'Next');
    await shows(page, '101–130 of 130');
    await page.getByLabel('Filter by name').pressSequentially('B-12');
    await shows(page, '1–10 of 10');
    await page.getByLabel('Contents too').check();
    await role(page, 'searchbox', 'Search').fill('8080');
    await press(page, 'Search');
    await follow(page, 'Search the whole tree');
    await shows(page, '4: listen 8080;');
    await page.goto('/tree?path=/zk/flag');
    await shows(page, 'enabled');
    await follow(page, 'Stat and ACL');
    await shows(page, 'world:anyone');
    await check(page, 'tree-stat');
  },

  async 'hostile names and contents stay text'() {
    const plain = [MARKUP, '"\'&tab=stat#?%41+', 'w'.repeat(255)];
    const names = new Map([
      ...plain.map((name) => [name, name]),
      ['a\\x0ab\\\\', 'a\nb\\'],
      ['\\xff', [0xff]],
      ['\\xe2\\x80\\xaetxt.exe', '\u202etxt.exe'],
    ]);
    await change('mkdir odd');
    for (const [shown, name] of names) {
      const path = Buffer.concat([`${a.mount}/odd/`, name].map((part) => Buffer.from(part)));
      await fs.writeFile(path, `${MARKUP}\u202e${shown}`);
    }
    const page = await login(a, 'viewer', '/tree?path=/odd');
    await shows(page, '1–6 of 6');
    await check(page, 'tree-names');
    for (const shown of names.keys()) {
      await role(page, 'treeitem', shown).click();
      await shows(page, `${MARKUP}‹U+202E›${shown}`);
    }
    const [download] = await Promise.all([page.waitForEvent('download'), press(page, 'Download')]);
    assert.ok((await fs.readFile(await download.path(), 'utf8')).startsWith(`${MARKUP}\u202e`));
    await follow(page, 'History');
    await shows(page, `+${MARKUP}`);
    assert.equal(await page.locator('main img').count(), 0);
  },

  async 'an edit keeps line endings, and a removed file comes back'() {
    await change('env printf %s "$1" > app.ini', '\ufeffa=1\r\n\r\nunix\n\nb=2\r\nend');
    const page = await login(a, 'admin', '/tree?path=/app.ini');
    await press(page, 'Edit');
    await page.getByRole('textbox').fill('new\na=1\n\nunix\n\nb=3\nend');
    await press(page, 'Review and save');
    await shows(page.getByRole('dialog'), '+b=3');
    await check(page, 'tree-save');
    await confirm(page, 'Save');
    const saved = '\ufeffnew\r\na=1\r\n\r\nunix\n\nb=3\r\nend';
    assert.equal(await stored('/app.ini'), saved);

    await change('rm app.ini');
    await follow(page, 'its history');
    await shows(page, '-b=3');
    await check(page, 'tree-history');
    await press(page, 'Undo last change');
    await shows(page.getByRole('dialog'), '1 created');
    await assert.rejects(stored('/app.ini'));
    await confirm(page, 'Undo');
    assert.equal(await stored('/app.ini'), saved);
    await press(page.getByRole('listitem').filter({ hasText: '+b=2' }), 'Restore');
    await confirm(page, 'Restore');
    assert.match(await stored('/app.ini'), /b=2\r\nend$/);
    await shows(page.getByRole('listitem').first(), '+b=2');
  },

  async 'a restore shows the modes before it gives a file new readers'() {
    await change('umask 022; echo first > key; chmod 600 key; echo second > key');
    const page = await login(a, 'admin', '/tree?path=/key&tab=history');
    await press(page.getByRole('listitem').filter({ hasText: '+first' }), 'Restore');
    await shows(page.getByRole('dialog'), 'mode 0600 to 0644');
    await confirm(page, 'Restore and allow new readers');
    assert.equal(await stored('/key'), 'first\n');
  },

  async 'an administrator creates, renames and deletes a file, and undoes that'() {
    await change('mkdir notes; echo kept > notes/taken');
    const page = await login(a, 'admin', '/tree?path=/notes');
    const dialog = page.getByRole('dialog');
    await press(page, 'New file');
    await dialog.getByLabel('Name').fill(MARKUP);
    await dialog.getByLabel('Content').fill('first\n');
    await check(page, 'tree-create');
    const question = role(page, 'dialog', 'Discard what you have typed?');
    // A browser does not let a page prevent several of them in a row.
    for (const state of ['visible', 'detached', 'visible', 'detached']) {
      await page.keyboard.press('Escape');
      await question.waitFor({ state });
    }
    await confirm(page, 'Create');
    assert.equal(await stored(`/notes/${MARKUP}`), 'first\n');

    await press(page, 'Rename');
    const refusals = {
      '/notes/taken': 'already exists',
      '/nowhere/x': 'does not exist',
      '/lock/x': 'has the role locks',
      '/backup/strategy/x': 'belongs to the backups',
      ['n'.repeat(256)]: 'at most 255 bytes',
    };
    for (const [path, refusal] of Object.entries(refusals)) {
      await dialog.getByLabel('New path').fill(path);
      await page.keyboard.press('Enter');
      await shows(dialog, refusal);
    }
    await dialog.getByLabel('New path').fill('renamed');
    await confirm(page, 'Rename');
    await page.getByRole('heading', { name: 'renamed' }).waitFor();

    await press(page, 'Delete');
    await change('echo "before Delete" > notes/new; mv notes/new notes/renamed');
    await press(dialog, 'Delete');
    await shows(dialog, 'has changed since you read it');
    await confirm(page, 'Cancel');
    await shows(page, 'before Delete');
    await press(page, 'Delete');
    await confirm(page, 'Delete');
    assert.equal(await sh('sync $a; test ! -e $a/notes/renamed; cat $a/notes/*'), 'kept');
    assert.match(await sh('keepfs undo $a/notes/renamed'), /reverted: .*console/);
    assert.equal(await stored('/notes/renamed'), 'before Delete\n');
  },

  async 'a refused file is no problem of the cluster, and its text goes only after a question'() {
    await change('keepfs limits --file-size 4KiB --at $b');
    const page = await login(a, 'admin', '/tree');
    const dialog = page.getByRole('dialog');
    await press(page, 'New file');
    for (const [name, text, refusal] of [
      ['é'.repeat(128), 'short', 'at most 255 bytes'],
      ['large', 'x'.repeat(4097), 'limit of 4096 bytes'],
    ]) {
      await dialog.getByLabel('Name').fill(name);
      await dialog.getByLabel('Content').fill(text);
      await press(dialog, 'Create');
      await shows(dialog, refusal);
    }
    assert.doesNotMatch(await stored('/.keepfs/status'), /limit reached/);

    await press(dialog, 'Cancel');
    await press(page, 'Discard');
    await dialog.first().waitFor({ state: 'detached' });
  },

  async 'a draft survives a conflict, a removal and a lost quorum'() {
    await change('echo old > motd');
    const page = await login(a, 'admin', '/tree?path=/motd');
    await press(page, 'Edit');
    await page.getByRole('textbox').fill('mine\n');
    await press(page, 'Review and save');
    const dialog = page.getByRole('dialog');
    await dialog.waitFor();
    await change('echo theirs > motd');
    await press(dialog, 'Save');
    await shows(dialog, 'nothing was saved');
    await press(dialog, 'Cancel');
    await shows(page, 'theirs');
    await check(page, 'tree-conflict');
    await change('mv motd away');
    await shows(page, 'This file was removed');
    await change('mv away motd');
    await press(page, 'Mark as merged');

    await b.kill();
    await page.getByRole('button', { name: 'Review and save', disabled: true }).waitFor();
    await follow(page, 'History');
    await shows(page, '+theirs');
    await follow(page, '/motd');
    await b.start();
    await eventually('the cluster takes writes', async () => (await sh('touch $a/ready')) === '');
    await press(page, 'Review and save');
    await shows(dialog, '-theirs');
    await confirm(page, 'Save');
    await lacks(page, 'Review and save');
    assert.equal(await stored('/motd'), 'mine\n');
  },
});
