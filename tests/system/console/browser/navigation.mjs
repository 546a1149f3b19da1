// Logging in and out, and moving between pages.

import { assert, check, eventually, hosts, login, open, run, sh, shows } from './harness.mjs';

const [host] = hosts;

const hasTitle = (page, title) =>
  eventually(`the title is ${title}`, async () => (await page.title()).startsWith(title));
const isFocused = (locator) => locator.evaluate((element) => element === document.activeElement);

async function submitToken(page, text) {
  await page.getByLabel('Token or link').fill(text);
  await page.keyboard.press('Enter');
}

function logOut(page) {
  const button = page.getByRole('button', { name: 'Log out' });
  return Promise.all([page.waitForEvent('load'), button.click()]);
}

async function tabTo(page, locator) {
  for (let presses = 0; !(await isFocused(locator)); presses++) {
    assert.ok(presses < 20, `Tab does not reach ${locator}`);
    await page.keyboard.press('Tab');
  }
  assert.notEqual(await locator.evaluate((it) => getComputedStyle(it).outlineStyle), 'none');
}

await run({
  async 'the form rejects a wrong token, and takes a pasted token or link'() {
    const page = await open(host, '/locks/?tab=sessions');
    await shows(page, 'keepfs console login');
    for (const wrong of [host.admin.slice(0, -4), 'пароль <b>']) {
      await submitToken(page, wrong);
      await shows(page.getByRole('alert'), /token/i);
    }
    await check(page, 'login');
    await submitToken(page, ` ${host.viewer} `);
    await shows(page, '· viewer');
    await shows(page, 'replica session');
    await logOut(page);
    await submitToken(page, `${host.url}/#token=${host.admin}`);
    await shows(page, '· admin');
  },

  async 'a link logs in and leaves no token in the history, and a logout reaches every tab'() {
    const page = await login(host, 'viewer');
    await shows(page, '· viewer');
    await page.evaluate((token) => void setTimeout(() => (location.hash = `token=${token}`)),
      host.admin);
    await shows(page, '· admin');
    const urls = await page.evaluate(() => navigation.entries().map((entry) => entry.url));
    assert.deepEqual(new Set(urls), new Set([`${host.url}/`]));

    const other = await page.context().newPage();
    await other.goto('/locks');
    await shows(other, 'Nothing is locked');
    await logOut(other);
    await shows(other, 'Log in to keepfs');
    await shows(page, 'Log in to keepfs');
    assert.ok(!JSON.stringify(await page.context().storageState()).includes(host.admin));
  },

  async 'the keyboard reaches every page, and back, forward and reload return to it'() {
    const page = await login(host, 'viewer');
    await hasTitle(page, 'Overview');
    const pages = page.getByRole('navigation', { name: 'Pages' });
    for (const name of ['Tree', 'Locks', 'Backups']) {
      await tabTo(page, pages.getByRole('link', { name }));
      await page.keyboard.press('Enter');
      await hasTitle(page, name);
      assert.equal(await pages.locator('[aria-current]').innerText(), name);
    }
    for (const name of ['Locks', 'Tree']) {
      await page.goBack();
      await hasTitle(page, name);
    }
    await page.goForward();
    await hasTitle(page, 'Locks');
    await page.reload();
    await shows(page, 'Nothing is locked');

    await tabTo(page, page.getByRole('link', { name: 'Skip to content' }));
    await page.keyboard.press('Enter');
    await page.keyboard.press('Tab');
    await page.waitForResponse('**/api/v1/locks');
    await page.waitForResponse('**/api/v1/locks');
    assert.ok(await isFocused(page.getByRole('searchbox')), 'the focus survives live updates');
    await check(page, 'locks-empty');
  },

  async 'a draft outlasts the end of its login'() {
    const admin = await sh('echo old > "$a/x "; keepfs console login --role admin --token --at $a');
    const page = await login({ ...host, admin }, 'admin', '/tree?path=/x%20');
    await shows(page, 'x␣');
    await page.getByRole('button', { name: 'Edit' }).click();
    await page.getByLabel('Text of the file').fill('unsaved');
    await sh('keepfs console revoke --at $a "$1"', admin);
    await shows(page, 'This login was revoked');
    await submitToken(page, host.admin);
    assert.equal(await page.getByLabel('Text of the file').inputValue(), 'unsaved');
  },

  async 'a dialog ends with its login, and returns only if it has typed text'() {
    const page = await open(host, '/tree?path=/secret/file');
    const press = (name) => page.getByRole('button', { name, exact: true }).click();
    const loseLogin = async (openDialog) => {
      const admin = await sh('keepfs console login --role admin --token --at $a');
      await submitToken(page, admin);
      await openDialog();
      await shows(page.getByRole('dialog'), 'secret');
      await sh('keepfs console revoke --at $a "$1"', admin);
      await shows(page, 'This login was revoked');
      assert.doesNotMatch(await page.content(), /<dialog|secret/);
    };

    await sh('mkdir $a/secret; echo old > $a/secret/file');
    await loseLogin(async () => {
      await press('Edit');
      await page.getByLabel('Text of the file').fill('secret');
      await press('Review and save');
    });
    await loseLogin(async () => {
      await page.getByRole('link', { name: 'secret', exact: true }).click();
      await press('New file');
      await page.getByLabel('Name', { exact: true }).fill('new');
      await page.getByLabel('Content', { exact: true }).fill('unsaved');
    });

    await submitToken(page, host.admin);
    await press('Create');
    await page.getByRole('dialog').waitFor({ state: 'detached' });
    assert.equal(await sh('sync $a; cat $a/secret/{file,new}'), 'old\nunsaved');
  },

  async 'the chosen theme survives a reload'() {
    const page = await login(host, 'viewer');
    const color = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
    const light = await color();
    await page.getByRole('button', { name: 'light and dark' }).click();
    await page.reload();
    assert.notEqual(await color(), light);
  },
});
