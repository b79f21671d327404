const warning = document.getElementById("old");
function check() {
  warning.hidden = Date.now() < Date.parse(warning.dataset.from);
}
check();
setInterval(check, 10000);
