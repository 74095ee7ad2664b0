// Keeps a browser in its session: finds the session's path, and removes the pages of a session that has ended.
(() => {
  "use strict";

  // The cookie is sent only under the session's path, so a bookmark or another person's address shows the sign-in page.
  // The storage belongs to this port, unlike a cookie.
  const root = document.documentElement.dataset.root ?? "/";
  const sessionRoot = localStorage.getItem("root");
  if (document.querySelector("header.top")) {
    localStorage.setItem("root", root);
  } else if (sessionRoot && sessionRoot !== root) {
    location.replace(sessionRoot + location.pathname.slice(root.length) + location.search + location.hash);
  }

  // On a shared console, a session ends by itself, or when another user signs in with this browser.
  const signOut = document.getElementById("sign-out");
  if (!signOut) return;
  let isSigningOut = false;

  const checkSession = async () => {
    const response = await fetch(`${root}session`).catch(() => null);
    const hasEnded = response?.ok ? (await response.text()) !== signOut.dataset.user : response?.status === 401;
    if (hasEnded && !isSigningOut) location.reload();
  };

  signOut.addEventListener("submit", () => (isSigningOut = true));
  document.addEventListener("console:lost", () => void checkSession());
  document.addEventListener("visibilitychange", () => document.hidden || void checkSession());
})();
