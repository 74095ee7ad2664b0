// Removes a page of a shared console from the screen when its session has ended, or another user has signed in with this browser.
(() => {
  "use strict";

  const signOut = document.getElementById("sign-out");
  if (!signOut) return;
  let isSigningOut = false;

  const checkSession = async () => {
    const response = await fetch("/session").catch(() => null);
    const hasEnded = response?.ok ? (await response.text()) !== signOut.dataset.user : response?.status === 401;
    if (hasEnded && !isSigningOut) location.reload();
  };

  signOut.addEventListener("submit", () => (isSigningOut = true));
  document.addEventListener("console:lost", () => void checkSession());
  document.addEventListener("visibilitychange", () => document.hidden || void checkSession());
})();
