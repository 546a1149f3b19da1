// The Overview and the other pages while the three replicas fail and recover.

import { assert, background, check, eventually, hosts } from './harness.mjs';
import { lacks, login, run, sh, shows } from './harness.mjs';

const banner = (page) => page.getByRole('alert');
const visit = (page, name) =>
  page.getByRole('navigation', { name: 'Pages' }).getByRole('link', { name }).click();
const write = (host, name) => eventually(`${host.name} writes ${name}`, () =>
  sh('test -e "$1/.keepfs/status"; date | tee "$1/$2"', host.mount, name));

// Waits until the diagram and the host's mount name the same running leader, and returns it.
function leaderOn(page, host) {
  const box = page.getByRole('group', { name: 'Replication' }).locator('strong').first();
  return eventually('the diagram shows the leader', async () => {
    const name = await sh('cat "$1/.keepfs/leader"', host.mount);
    const isShown = (await box.innerText()).trim() === name;
    return isShown && hosts.find((it) => it.name === name && it.pid);
  });
}

let leader, survivor, third;

await run({
  async 'the Overview shows a healthy cluster and its activity'() {
    const page = await login(hosts[0], 'viewer');
    await sh('mkdir -p $a/backup/node/database; echo dump > $a/backup/node/database/backup');
    const writer = background('while true; do date > $a/app.conf || true; sleep 0.1; done');
    await shows(page, 'OK: 3 of 3 replicas up, and 1 may fail');
    await shows(page, 'Healthy');
    await shows(page, 'in sync');
    await page.getByRole('img', { name: /^Throughput .* at most [\d.]*[1-9]/ }).waitFor();
    await page.getByRole('img', { name: /^Latency .* at most [\d.]*[1-9]/ }).waitFor();
    await write(hosts[0], 'app.conf');
    writer.kill();
    await check(page, 'overview');
    leader = await leaderOn(page, hosts[0]);
    [survivor, third] = hosts.filter((host) => host !== leader);
  },

  async 'an open page shows the successor of a killed leader'() {
    const page = await login(survivor, 'viewer');
    await shows(page, 'Healthy');
    await leader.kill();
    assert.notEqual(await leaderOn(page, survivor), leader);
    await shows(page, `Replica ${leader.name} is unreachable`);
    await shows(page, '2 of 3 replicas up, and the next failure stops writes');
    await shows(page, 'Needs attention');
    await shows(page, `keepfs member replace ${leader.name}`);

    // The widest that the members' table gets, without the wait.
    await page.route('/api/v1/overview*', async (route) => {
      const json = await (await route.fetch()).json();
      const address = 'replica-17.storage.eu-central.example.com:7411';
      json.members.forEach((member) => Object.assign(member, { address, silent_seconds: 3599 }));
      await route.fulfill({ json });
    });
    await shows(page, 'Silent for 59 min');
    await check(page, 'overview-degraded');
    await page.unrouteAll({ behavior: 'ignoreErrors' });
  },

  async 'without a quorum every page works and says so, until the quorum returns'() {
    const page = await login(survivor, 'admin', '/locks');
    await write(survivor, 'deploy.lck');
    background('while true; do flock "$1/deploy.lck" sleep 600 || sleep 1; done', survivor.mount);
    await shows(page, 'Holder');
    await third.kill();
    await shows(banner(page), /no quorum/i);
    await shows(page, 'Last known holder');
    await page.getByRole('button', { name: 'Break the lock', disabled: true }).waitFor();

    const contents = {
      '/tree': 'app.conf',
      '/locks': '/deploy.lck',
      '/locks?tab=sessions': 'Main mount',
      '/backups': /^database$/,
      '/': 'Unavailable for writes',
    };
    for (const [location, text] of Object.entries(contents)) {
      await page.goto(location);
      await shows(page, text);
      await shows(banner(page), /no quorum/i);
    }
    await page.getByText(/^\d+ related problems$/).click();
    await shows(page, `Replica ${third.name} is unreachable`);
    await check(page, 'overview-no-quorum');

    await leader.start();
    await third.start();
    await shows(page, 'Healthy');
    await lacks(banner(page), /no quorum/i);
  },

  async 'a page outlasts its own daemon, even if the user moves on in the meantime'() {
    const page = await login(third, 'viewer');
    await shows(page, 'Members');
    await third.kill();
    await shows(banner(page), 'Disconnected');
    await shows(page, 'Members');
    await shows(page, 'Health unknown');
    await check(page, 'overview-disconnected');
    await visit(page, 'Tree');
    await write(survivor, 'written-meanwhile');
    await third.start();
    await shows(page, 'written-meanwhile');
    await lacks(page, 'Disconnected');
  },
});
