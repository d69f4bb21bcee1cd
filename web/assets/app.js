// Keeps an open page true: ages grow, and when the server says that something changed, the page is fetched again and only
// what differs is changed, so that focus, selection and scrolling stay. Without it every page works, it only stands still.
"use strict";
(() => {
  const live = document.getElementById("live");
  let events;

  // The same words as `ago` in src/lib.rs.
  function ago(at) {
    const distance = Date.now() - Date.parse(at);
    const seconds = Math.floor(Math.abs(distance) / 1000);
    if (seconds < 2) return "now";
    const [length, unit] = [[1, "s"], [60, "min"], [3600, "h"], [86400, "days"]]
      .findLast(([length]) => seconds >= (length === 86400 ? 2 * length : length));
    const age = `${Math.floor(seconds / length)} ${unit}`;
    return distance < 0 ? `in ${age}` : `${age} ago`;
  }

  function tell() {
    for (const time of document.querySelectorAll("time")) {
      const age = ago(time.dateTime);
      if (time.textContent !== age) time.textContent = age;
    }
  }

  // Makes `old` what `fresh` is.
  function renew(old, fresh) {
    if (old.nodeName !== fresh.nodeName) return old.replaceWith(fresh);
    if (old.nodeType === Node.TEXT_NODE) {
      if (old.data !== fresh.data) old.data = fresh.data;
      return;
    }
    if (old.nodeName === "TIME" && old.dateTime === fresh.dateTime) return;
    for (const { name, value } of fresh.attributes ?? []) {
      if (old.getAttribute(name) !== value) old.setAttribute(name, value);
    }
    // What a reader opened stays open.
    for (const { name } of [...(old.attributes ?? [])]) {
      if (name !== "open" && !fresh.hasAttribute(name)) old.removeAttribute(name);
    }
    const [had, has] = [[...old.childNodes], [...fresh.childNodes]];
    had.forEach((child, n) => (has[n] ? renew(child, has[n]) : child.remove()));
    old.append(...has.slice(had.length));
  }

  async function fetchAgain() {
    const answer = await fetch(location.href, { headers: { accept: "text/html" } });
    if (!answer.ok || answer.redirected) return;
    const page = new DOMParser().parseFromString(await answer.text(), "text/html");
    renew(document.querySelector("main"), page.querySelector("main"));
    tell();
  }

  // One at a time; what changes meanwhile is fetched after it.
  let [wanted, busy] = [false, false];
  async function refresh() {
    wanted = true;
    if (busy) return;
    busy = true;
    while (wanted) {
      wanted = false;
      await fetchAgain().catch(() => {});
    }
    busy = false;
  }

  function say(text, state) {
    live.textContent = text;
    live.className = `live ${state}`;
  }

  // A hidden page holds no connection: browsers open only six to a server, for all pages together.
  function follow() {
    events?.close();
    if (document.hidden) return;
    events = new EventSource(`/events?of=${encodeURIComponent(location.pathname)}`);
    // Something may have changed since the page was made, or while nobody listened.
    events.onopen = () => { say("live", "on"); refresh(); };
    events.onerror = () => say("not connected", "off");
    events.addEventListener("change", refresh);
  }

  tell();
  setInterval(tell, 1000);
  if (!live) return;
  follow();
  document.addEventListener("visibilitychange", follow);
})();
