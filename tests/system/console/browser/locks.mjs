// The page "Locks and sessions". `a` is a replica, `b` is an observer, and a ZooKeeper client holds
// the lock /zk/shared.

import { assert, background, check, hosts, lacks, login, run, sh, shows } from './harness.mjs';

const [replica, observer] = hosts;
const MARKUP = '<img src=x onerror=alert(1)>';

const lockOf = (page, name) =>
  page.locator('tbody', { has: page.getByRole('rowheader').filter({ hasText: name }) });
const rowOf = (scope, text) => scope.getByRole('row').filter({ hasText: text });
const follow = (scope, name) => scope.getByRole('link', { name, exact: true }).click();
const hold = (host, name) => background('exec flock "$1" sleep 600', `${host.mount}/${name}`);

// Requests the lock `name`, and waits until the page shows the request in `state`.
async function enqueue(page, host, name, state) {
  const process = hold(host, name);
  await shows(rowOf(lockOf(page, name), state), `pid ${process.pid},`);
  return process;
}

await run({
  async 'a break needs a confirmation, and spares a holder that came after it'() {
    const page = await login(replica, 'admin', '/locks');
    const first = await enqueue(page, replica, 'deploy.lck', 'Holder');
    const second = await enqueue(page, observer, 'deploy.lck', 'Waiting #1');
    const third = await enqueue(page, replica, 'deploy.lck', 'Waiting #2');
    const holder = rowOf(lockOf(page, 'deploy.lck'), 'Holder');
    const button = page.getByRole('button', { name: 'Break the lock on /deploy.lck' });
    const dialog = page.getByRole('dialog');

    await button.press('Enter');
    await shows(dialog, `pid ${first.pid}`);
    first.kill();
    await shows(holder, `pid ${second.pid},`);
    await dialog.getByRole('button', { name: 'Break lock' }).click();
    await shows(dialog, 'its holders have changed');
    await check(page, 'locks-break');
    await page.keyboard.press('Escape');

    await button.click();
    await page.keyboard.press('Enter');
    await dialog.waitFor({ state: 'detached' });
    assert.equal(JSON.parse(await sh('keepfs locks --json $b/deploy.lck'))[0].pid, second.pid);

    await button.click();
    await dialog.getByRole('button', { name: 'Break lock' }).click();
    await shows(page, 'Broke the lock on /deploy.lck');
    await shows(holder, `pid ${third.pid},`);
  },

  async 'hostile names stay text, a long queue has its own view, and the filter has a URL'() {
    const page = await login(observer, 'admin', '/locks');
    const name = `${MARKUP}&a=%2F#${'w'.repeat(200)}`;
    await enqueue(page, replica, name, 'Holder');
    background("exec flock $a/$'line\\nbreak\\xff' sleep 600");
    background(`mkdir $b/lock/builds; setfattr -n user.keepfs.slots -v 2 $b/lock/builds
      for n in {1..13}; do flock $b/lock/builds/worker-$n sleep 600 & done; wait`);
    await shows(page, '/line\\x0abreak\\xff');
    await shows(lockOf(page, '/lock/builds'), '11 waiting');
    await check(page, 'locks');
    await follow(page, '1 more waiter');
    await shows(page, 'Waiting #11');
    await page.goBack();

    const filter = page.getByRole('searchbox');
    await filter.pressSequentially('>&A=%2F#', { delay: 60 });
    await page.waitForURL((url) => url.searchParams.get('filter') === '>&A=%2F#');
    await page.reload();
    await shows(page, name);
    await lacks(page, '/deploy.lck');
    await filter.fill('nothing');
    await shows(page, 'No lock matches “nothing”');
  },

  async 'a viewer sees no commands and no buttons, and goes from a lock to its session'() {
    background('mkdir -m 700 $a/private; exec flock $a/private/payroll sleep 600');
    const page = await login(replica, 'viewer', '/locks');
    await shows(page, '1 private lock hidden');
    assert.doesNotMatch(await page.getByRole('main').innerText(), /payroll|sleep 600|Break/);
    await rowOf(page, 'ZooKeeper client').getByRole('link').click();
    await shows(page, '1 ZooKeeper session');
    await page.getByRole('searchbox').clear();
    await shows(page, /\d observer session/);
    await check(page, 'locks-sessions');
    await follow(page.getByRole('group', { name: 'ZooKeeper sessions' }), '1 lock');
    await shows(page, '/zk/shared');
    await lacks(page, '/deploy.lck');
  },

  async 'an election fails over, and jobs show their runs'() {
    const page = await login(replica, 'admin', '/locks?tab=elections');
    await shows(page, 'keepfs elect scheduler');
    const leader = background('exec keepfs elect --at $a scheduler -- sleep 600');
    await shows(rowOf(page, 'Leader'), /^a$/);
    background('exec keepfs elect --at $b scheduler -- sleep 600');
    await shows(rowOf(page, 'Standby #1'), /^b$/);
    await check(page, 'locks-elections');
    process.kill(leader.pid, 'SIGTERM');
    await shows(rowOf(page, 'Leader'), /^b$/);

    await follow(page, 'Once jobs');
    await shows(page, 'keepfs once report');
    await sh(`for code in 1 1 0; do
        keepfs once --at $a report --per day --retry -- sh -c "exit $code" || true
      done
      keepfs once --at $a "$1" --per day -- sh -c 'exit 3' || true`, MARKUP);
    background('exec keepfs once --at $b reindex --per day -- sleep 600');
    await shows(rowOf(page, MARKUP), 'Failed, exit 3');
    await shows(rowOf(page, 'reindex'), 'Running');
    await shows(rowOf(page, 'report'), 'Succeeded');
    assert.equal(await rowOf(page, 'report').getByRole('img').count(), 3);
    await check(page, 'locks-jobs');
  },

  async 'an observer that has stopped is missing, and needs no new token'() {
    const page = await login(replica, 'viewer', '/locks?tab=sessions');
    await shows(page.getByRole('group', { name: 'observer sessions' }), /^b$/);
    process.kill(observer.pid, 'SIGTERM');
    await shows(page.getByRole('group', { name: 'missing observers' }), /^b$/);
    await lacks(page, 'No observers');
    await check(page, 'sessions-missing');
  },
});
